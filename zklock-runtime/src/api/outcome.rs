//! The traits that connect the return type of an annotated function to lock errors and to the
//! decision to commit.

use crate::error::Error;

/// A return type that can represent a failure of the lock or the transaction.
///
/// A function with `#[zk_lock]` must be able to return an [`Error`]. This trait is implemented for
/// every `Result<T, E>` where `E: From<zklock::Error>`, which includes `anyhow::Result<T>`,
/// `Result<T, Box<dyn std::error::Error>>` and your own aliases.
///
/// For any other return type, either implement this trait or name a conversion function with
/// `#[zk_lock(.., on_error = path)]`. That function receives the `Error` and produces the return
/// value.
///
/// ```
/// # use zklock_runtime as zklock;
/// use zklock::{Error, FromLockError};
///
/// enum Answer {
///     Done,
///     TryLater,
///     Failed(String),
/// }
///
/// impl FromLockError for Answer {
///     fn from_lock_error(error: Error) -> Self {
///         if error.is_retryable() { Self::TryLater } else { Self::Failed(error.to_string()) }
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "a function with `#[zk_lock]` cannot return `{Self}`, because that type cannot represent a lock error",
    label = "cannot be created from a `zklock::Error`",
    note = "return `Result<T, E>` where `E: From<zklock::Error>`",
    note = "or name a function from `zklock::Error` to `{Self}` in the attribute: `on_error = path`"
)]
pub trait FromLockError: Sized {
    /// Converts `error` into the value that the annotated function returns.
    fn from_lock_error(error: Error) -> Self;
}

#[diagnostic::do_not_recommend]
impl<T, E: From<Error>> FromLockError for Result<T, E> {
    fn from_lock_error(error: Error) -> Self {
        Err(error.into())
    }
}

/// A return type that decides whether the transaction is committed.
///
/// This trait is implemented for every `Result`: `Ok` commits, and `Err` rolls back.
///
/// For any other return type, either implement this trait or name a predicate with `#[zk_lock(..,
/// transactional(commit_if = path))]`. The predicate receives a reference to the body's return
/// value. It takes precedence over this trait, even for a `Result`.
///
/// ```
/// # use zklock_runtime as zklock;
/// use zklock::Commits;
///
/// enum Answer {
///     Done,
///     TryLater,
/// }
///
/// impl Commits for Answer {
///     fn commits(&self) -> bool {
///         matches!(self, Self::Done)
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not indicate whether to commit the transaction",
    label = "neither a `Result` nor a type that implements `Commits`",
    note = "return a `Result`, whose `Ok` commits and whose `Err` rolls back",
    note = "or name a function from `&{Self}` to `bool` in the attribute: `transactional(commit_if = path)`"
)]
pub trait Commits {
    /// Returns `true` to commit the transaction, or `false` to roll it back.
    fn commits(&self) -> bool;
}

impl<T, E> Commits for Result<T, E> {
    fn commits(&self) -> bool {
        self.is_ok()
    }
}
