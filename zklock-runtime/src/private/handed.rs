//! Finds out whether an argument of a locked function can reach the transaction of an enclosing call.
//!
//! If it can, the function's writes may commit with that transaction, so its lock is held until the
//! transaction ends (G4). sqlx does not report who uses a connection. zklock therefore compares the
//! address of each `&mut` argument with the transaction's connection, and judges other arguments by
//! the names of their types. If in doubt, it keeps the lock. A `SeaOrmTx` reports its own use.
//!
//! This guess errs both ways, so do not extend it. The option `until_commit` states the answer.

use std::{any::type_name, future::ready, marker::PhantomData, panic::UnwindSafe};

use super::Call;
use crate::{boxed::BoxFuture, call::chain, error::Error, hold::Certainty, transaction::Database};

/// Keeps the lock of the running call for each enclosing transaction that `arguments` can reach.
pub fn keep_lock(arguments: &[Argument]) {
    let Some(frame) = chain::current() else { return };
    for connection in frame.outer_connections() {
        if arguments.iter().any(|argument| argument.address == Some(connection)) {
            frame.borrow_transaction(connection, Certainty::Known);
        } else if arguments.iter().any(Argument::may_hide_connection) {
            frame.borrow_transaction(connection, Certainty::Guessed);
        }
    }
}

/// Keeps the lock of the running call for every enclosing transaction, as `until_commit` asks.
pub fn keep_until_commit() {
    let Some(frame) = chain::current() else { return };
    for connection in frame.outer_connections() {
        frame.borrow_transaction(connection, Certainty::Known);
    }
}

/// Makes a call with a bare `until_commit` wait for the open transaction of an earlier holder.
pub fn wait_for_writers(call: &mut Call) -> BoxFuture<'_, Result<(), Error>> {
    use crate::call::transactional::{errors::before_the_body, open_writers};

    Box::pin(async move { open_writers::wait_for_writers(call).await.map_err(before_the_body) })
}

/// Lets no transaction keep the lock of the running call, as `until_commit = false` asks.
pub fn release_on_return() {
    if let Some(frame) = chain::current() {
        frame.release_on_return();
    }
}

/// What zklock knows about one argument.
#[derive(Clone, Copy, Debug)]
pub struct Argument {
    type_name: &'static str,
    /// Whether the type is known to contain no way to change anything that it borrows.
    is_read_only: bool,
    /// What the argument points to, if it is a `&mut` reference.
    address: Option<usize>,
}

impl Argument {
    /// Describes an argument of type `T`. `is_read_only` comes from a [`Probe`].
    pub fn of_type<T>(is_read_only: bool) -> Self {
        let type_name = if size_of::<T>() == 0 { "" } else { type_name::<T>() };
        Self { type_name, is_read_only, address: None }
    }

    /// Describes an argument whose type has no name in the source code.
    pub fn of_value<T>(_: &T) -> Self {
        Self::of_type::<T>(false)
    }

    /// Adds the [`Referent::address`] of a `&mut` argument.
    #[must_use]
    pub fn at(self, (address, is_connection): (usize, bool)) -> Self {
        let is_exact = is_connection || CONNECTIONS.iter().any(|name| name() == self.type_name);
        Self { type_name: if is_exact { "" } else { self.type_name }, address: Some(address), ..self }
    }

    fn may_hide_connection(&self) -> bool {
        let name = self.type_name;
        if CONNECTIONS.iter().any(|known| name.contains(known())) {
            return true;
        }

        // A body only borrows its connection, so a type that contains the connection has a lifetime.
        // The names of closures, `async` blocks and trait objects do not show their lifetimes.
        let has = |part| name.contains(part);
        let is_shared =
            (name.starts_with('&') && !name.starts_with("&mut ")) || name.starts_with("alloc::sync::Arc<");
        let has_cell = ["Mutex<", "Lock<", "Cell<"].into_iter().any(has);
        let has_mutable_box = has("Box<dyn ") && (!is_shared || has_cell);
        let may_borrow =
            has_mutable_box || ["'_", "{{closure}}", "&mut dyn ", "core::pin::Pin<"].into_iter().any(has);

        // Iterators, maps and sets usually borrow plain data, and a `SeaOrmTx` reports its own use.
        let outermost =
            name.trim_start_matches("&mut ").trim_start_matches('&').split('<').next().unwrap_or(name);
        let is_exempt = match outermost.split_once("::") {
            Some(("core" | "alloc" | "std", rest)) => {
                ["iter::", "map::", "set::"].iter().any(|module| rest.contains(module))
            }
            Some(("zklock_runtime", rest)) => rest.ends_with("::SeaOrmTx"),
            _ => false,
        };

        // The standard library's locks are `UnwindSafe`, so they would pass as read-only.
        may_borrow && !is_exempt && (has_cell || !self.is_read_only)
    }
}

/// The type names of the references to a connection.
const CONNECTIONS: &[fn() -> &'static str] = &[
    #[cfg(feature = "postgres")]
    type_name::<&mut sqlx::PgConnection>,
    #[cfg(feature = "mysql")]
    type_name::<&mut sqlx::MySqlConnection>,
    #[cfg(feature = "sqlite")]
    type_name::<&mut sqlx::SqliteConnection>,
];

/// Asks the compiler whether `T` is read-only.
#[derive(Debug)]
pub struct Probe<T: ?Sized>(PhantomData<T>);

impl<T: ?Sized + UnwindSafe> Probe<T> {
    /// A type is `UnwindSafe` only if it has no `&mut` and no reference to a cell or an async mutex.
    pub const IS_READ_ONLY: bool = true;
}

/// The value that a `&mut` argument points to.
#[derive(Debug)]
pub struct Referent<'a, T: ?Sized>(pub &'a T);

impl<DB: sqlx::Database> Referent<'_, sqlx::Transaction<'_, DB>> {
    /// Returns the address of the transaction's connection, and `true` because it is a connection.
    pub fn address(&self) -> (usize, bool) {
        (std::ptr::from_ref::<DB::Connection>(self.0).addr(), true)
    }
}

/// The answers of [`Probe`] and [`Referent`] for all other types. Inherent items take precedence.
pub trait Fallback {
    /// The type may be able to change what it borrows.
    const IS_READ_ONLY: bool = false;

    /// Returns the address of the value, and `false` because it may not be a connection.
    fn address(&self) -> (usize, bool) {
        (0, false)
    }
}

impl<T: ?Sized> Fallback for Probe<T> {}

impl<T: ?Sized> Fallback for Referent<'_, T> {
    fn address(&self) -> (usize, bool) {
        (std::ptr::from_ref(self.0).addr(), false)
    }
}

/// Wraps an argument that may be a connection whose snapshot is older than the lock. The
/// macro emits `Snapshot(&mut *tx).watch(&mut call)`.
#[derive(Debug)]
pub struct Snapshot<'a, T: ?Sized>(pub &'a mut T);

/// The fallback `watch` for other argument types. Connections to a server have an inherent method, which
/// takes precedence.
pub trait Unwatched: Sized {
    /// Does nothing. If the argument contains a connection, the outer call checks the snapshot
    /// before it commits.
    fn watch(self, _: &mut Call) -> std::future::Ready<Result<(), Error>> {
        ready(Ok(()))
    }
}

impl<T: ?Sized> Unwatched for Snapshot<'_, T> {}

#[cfg(feature = "mysql")]
impl<'a> Snapshot<'a, sqlx::MySqlConnection> {
    /// Makes the outer `#[zk_lock]` transaction fail if it goes on to read from a snapshot older
    /// than this call's lock.
    pub fn watch(self, call: &'a mut Call) -> BoxFuture<'a, Result<(), Error>> {
        watch::<sqlx::MySql>(self.0, call)
    }
}

#[cfg(feature = "postgres")]
impl<'a> Snapshot<'a, sqlx::PgConnection> {
    /// Does the same on PostgreSQL.
    pub fn watch(self, call: &'a mut Call) -> BoxFuture<'a, Result<(), Error>> {
        watch::<sqlx::Postgres>(self.0, call)
    }
}

// This method is generic, because a locked function may have the bound `DB: zklock::Database`.
// Method resolution would otherwise choose `Unwatched` for such a function.
impl<'a, DB: Database> Snapshot<'a, sqlx::Transaction<'_, DB>> {
    /// Does the same for the transaction's connection.
    pub fn watch(self, call: &'a mut Call) -> BoxFuture<'a, Result<(), Error>> {
        watch::<DB>(self.0, call)
    }
}

fn watch<'a, DB: Database>(
    connection: &'a mut DB::Connection,
    call: &'a mut Call,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let watched = crate::call::transactional::engine::engine::<DB>().borrow(call, connection).await;
        watched.map_err(crate::call::transactional::errors::before_the_body)
    })
}
