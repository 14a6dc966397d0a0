//! Hiding the types of futures, which shortens the build and shrinks the binary.
//!
//! The compiler copies the code and the destructor of an `async fn` into every codegen unit that
//! awaits it, and Tokio compiles its task machinery for each type of future that it spawns. A trait
//! object avoids both, at the cost of one allocation.

use std::pin::Pin;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Hides the type of a future that is spawned, or that is too large to nest in its caller.
#[inline]
pub(crate) fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Hides the type of a large future that several modules await. Inlining this function would give
/// each of those modules its own copy of the future's code.
#[inline(never)]
pub(crate) fn outlined<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}
