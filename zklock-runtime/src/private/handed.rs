//! Handles a function that is not `transactional` but takes a database connection as an argument.
//!
//! If an outer `#[zk_lock]` call has a transaction open on that connection, the function's writes
//! commit with that transaction. Its lock must therefore be held until the transaction ends.

use std::{future::ready, sync::Arc};

use tracing::Span;

use super::Call;
use crate::{
    call::chain::Frame,
    error::Error,
    handle::guard::Guard,
    hold::Hold,
    options::LockOptions,
    transaction::{self, Database},
};

/// Wraps an argument that may be a connection. The macro cannot see types, so it emits
/// `(&Argument(&*tx)).keep(&call)`, and method resolution picks [`Connection`] or [`AnythingElse`].
#[derive(Debug)]
pub struct Argument<'a, T: ?Sized>(pub &'a T);

/// Passes a call's lock to the outer transaction when dropped, however the call ends. The call's
/// writes are not committed until that transaction is, so the lock must be held until then.
#[must_use]
pub struct Kept {
    frame: Arc<Frame>,
    connection: usize,
    guard: Option<Guard>,
}

/// Implemented for an [`Argument`] that is a connection or a transaction.
pub trait Connection {
    /// Checks whether an enclosing `#[zk_lock]` call has a transaction open on this connection. If
    /// so, returns a value that keeps the lock of `call` held until that transaction ends.
    fn keep(&self, call: &Call) -> Option<Kept>;
}

/// The fallback for an argument that is not a connection. It is implemented for a reference to
/// [`Argument`], so method resolution tries [`Connection`] first.
pub trait AnythingElse {
    /// Does nothing, because the argument is not a connection.
    fn keep(&self, _: &Call) -> Nothing {
        Nothing
    }
}

impl<T: ?Sized> AnythingElse for &Argument<'_, T> {}

/// The result of `keep` for an argument that is not a connection. It is zero-sized, so it does not
/// enlarge the call's future.
#[derive(Debug)]
pub struct Nothing;

impl<DB: Database> Connection for Argument<'_, sqlx::Transaction<'_, DB>> {
    fn keep(&self, call: &Call) -> Option<Kept> {
        keep::<DB>(call, self.0)
    }
}

#[cfg(feature = "sea-orm")]
impl<DB: transaction::SeaOrmDatabase> Connection for Argument<'_, transaction::SeaOrmTx<'_, DB>> {
    fn keep(&self, call: &Call) -> Option<Kept> {
        keep_by_id(call, self.0.connection_id())
    }
}

macro_rules! connection {
    ($feature:literal, $connection:ty, $database:ty) => {
        #[cfg(feature = $feature)]
        impl Connection for Argument<'_, $connection> {
            fn keep(&self, call: &Call) -> Option<Kept> {
                keep::<$database>(call, self.0)
            }
        }
    };
}

connection!("postgres", sqlx::PgConnection, sqlx::Postgres);
connection!("mysql", sqlx::MySqlConnection, sqlx::MySql);
connection!("sqlite", sqlx::SqliteConnection, sqlx::Sqlite);

fn keep<DB: Database>(call: &Call, connection: &DB::Connection) -> Option<Kept> {
    keep_by_id(call, transaction::connection_id::<DB>(connection))
}

fn keep_by_id(call: &Call, connection: usize) -> Option<Kept> {
    call.frame.with_transaction_on(connection, |_, _| ())?;
    let hold = call.guard.hold();
    // The call's own guard is dropped when the call returns. Re-enter the lock to get a second
    // guard, which keeps the lock held until the outer transaction ends.
    let options = LockOptions { kind: hold.kind(), timeout: None, wait: None, function: hold.function() };
    let guard = Guard::new(Hold::nested(hold, options), call.guard.locks().clone(), Span::none());
    Some(Kept { frame: call.frame.clone(), connection, guard: Some(guard) })
}

impl Drop for Kept {
    fn drop(&mut self) {
        let mut guard = self.guard.take();
        self.frame.with_transaction_on(self.connection, |outer, open| {
            if let Some(guard) = guard.take() {
                outer.keep(guard.hold());
                open.joined.push(guard);
            }
        });
    }
}

impl std::fmt::Debug for Kept {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kept").field("guard", &self.guard).finish_non_exhaustive()
    }
}

/// Wraps an argument that may be a MySQL connection whose snapshot is older than the lock. The
/// macro emits `Snapshot(&mut *tx).watch(&call)`.
#[derive(Debug)]
pub struct Snapshot<'a, T: ?Sized>(pub &'a mut T);

/// The fallback `watch` for other argument types. MySQL connections have an inherent method, which
/// takes precedence.
pub trait Unwatched: Sized {
    /// Does nothing, because the argument is not a MySQL connection.
    fn watch(self, _: &Call) -> std::future::Ready<Result<(), Error>> {
        ready(Ok(()))
    }
}

impl<T: ?Sized> Unwatched for Snapshot<'_, T> {}

#[cfg(feature = "mysql")]
impl<'a> Snapshot<'a, sqlx::MySqlConnection> {
    /// Makes the outer `#[zk_lock]` transaction fail if it goes on to read from a snapshot older
    /// than this call's lock.
    pub fn watch(self, call: &'a Call) -> super::Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            let connection = transaction::connection_id::<sqlx::MySql>(self.0);
            let outer = call.frame.with_transaction_on(connection, |_, open| open.running.clone());
            let Some(outer) = outer.as_ref().and_then(|outer| outer.downcast_ref()) else { return Ok(()) };
            call.frame.clear_just_granted();
            let (hold, fence) = (call.guard.hold(), call.guard.locks().databases().fence());
            let watched = transaction::watch_snapshot::<sqlx::MySql>(self.0, hold, outer, fence).await;
            watched.map_err(super::transaction::before_the_body)
        })
    }
}

// The next two methods are generic, because a locked function may have the bound `DB: zklock::Database`.
// Method resolution would otherwise choose `Unwatched` for such a function, even on MySQL.
#[cfg(feature = "mysql")]
impl<'a, DB: Database> Snapshot<'a, sqlx::Transaction<'_, DB>> {
    /// Calls `watch` on the transaction's connection, if it is a MySQL connection.
    pub fn watch(self, call: &'a Call) -> super::Boxed<'a, Result<(), Error>> {
        watch_if_mysql::<DB>(self.0, call)
    }
}

#[cfg(all(feature = "mysql", feature = "sea-orm"))]
impl<'a, DB: transaction::SeaOrmDatabase> Snapshot<'a, transaction::SeaOrmTx<'_, DB>> {
    /// Calls `watch` on the underlying sqlx connection, if it is a MySQL connection.
    pub fn watch(self, call: &'a Call) -> super::Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            if DB::BACKEND != sea_orm::DbBackend::MySql {
                return Ok(());
            }
            let connection = self.0.connection().await.map_err(|error| Error::Database {
                path: call.guard.path().clone(),
                source: crate::error::Cause::new(error),
            })?;
            watch_if_mysql::<DB>(connection, call).await
        })
    }
}

#[cfg(feature = "mysql")]
fn watch_if_mysql<'a, DB: Database>(
    connection: &'a mut DB::Connection,
    call: &'a Call,
) -> super::Boxed<'a, Result<(), Error>> {
    match (connection as &mut dyn std::any::Any).downcast_mut::<sqlx::MySqlConnection>() {
        Some(connection) => Snapshot(connection).watch(call),
        None => Box::pin(ready(Ok(()))),
    }
}
