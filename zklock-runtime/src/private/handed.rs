//! Connections among the arguments of a function that does not join their transactions.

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

/// An argument that may be a connection: `(&Argument(&*tx)).keep(&call)` finds out by its type, which the macro only knows
/// by name.
#[derive(Debug)]
pub struct Argument<'a, T: ?Sized>(pub &'a T);

/// Keeps the lock of a call until the transaction has ended that it works in, on whatever way the call ends: what it has
/// written there is not committed before.
#[must_use]
pub struct Kept {
    frame: Arc<Frame>,
    connection: usize,
    guard: Option<Guard>,
}

/// What is one.
pub trait Connection {
    /// Keeps the lock, if a transaction is open there that `#[zk_lock]` has begun.
    fn keep(&self, call: &Call) -> Option<Kept>;
}

/// What is none. Looked at last, since it is for a reference to an [`Argument`].
pub trait AnythingElse {
    /// There is no reason to keep the lock.
    fn keep(&self, _: &Call) -> Nothing {
        Nothing
    }
}

impl<T: ?Sized> AnythingElse for &Argument<'_, T> {}

/// What is left of any other argument: it takes no room in the future of a call.
#[derive(Debug)]
pub struct Nothing;

impl<DB: Database> Connection for Argument<'_, sqlx::Transaction<'_, DB>> {
    fn keep(&self, call: &Call) -> Option<Kept> {
        keep::<DB>(call, self.0)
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
    let connection = transaction::connection_id::<DB>(connection);
    call.frame.with_transaction_on(connection, |_, _| ())?;
    let hold = call.guard.hold();
    // The call's own guard goes when it returns; this one is of the same grant.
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

/// An argument that may be in a transaction which shows what was there before the lock: `Snapshot(&mut *tx).watch(&call)`.
#[derive(Debug)]
pub struct Snapshot<'a, T: ?Sized>(pub &'a mut T);

/// Any argument but those of MariaDB and MySQL, whose own method is found first.
pub trait Unwatched: Sized {
    /// There is nothing to be done.
    fn watch(self, _: &Call) -> std::future::Ready<Result<(), Error>> {
        ready(Ok(()))
    }
}

impl<T: ?Sized> Unwatched for Snapshot<'_, T> {}

#[cfg(feature = "mysql")]
impl<'a> Snapshot<'a, sqlx::MySqlConnection> {
    /// Keeps a transaction of `#[zk_lock]` from committing what it writes by a stale read.
    pub fn watch(self, call: &'a Call) -> super::Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            let connection = transaction::connection_id::<sqlx::MySql>(self.0);
            let outer = call.frame.with_transaction_on(connection, |_, open| open.running.clone());
            let Some(outer) = outer.as_ref().and_then(|outer| outer.downcast_ref()) else { return Ok(()) };
            call.frame.takes_time();
            let (hold, fence) = (call.guard.hold(), call.guard.locks().databases().fence());
            let watched = transaction::watch_snapshot::<sqlx::MySql>(self.0, hold, outer, fence).await;
            watched.map_err(super::transaction::before_the_body)
        })
    }
}

#[cfg(feature = "mysql")]
impl<'a> Snapshot<'a, sqlx::MySqlTransaction<'_>> {
    /// As for its connection.
    pub fn watch(self, call: &'a Call) -> super::Boxed<'a, Result<(), Error>> {
        Snapshot(&mut **self.0).watch(call)
    }
}
