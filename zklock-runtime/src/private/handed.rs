//! Connections among the arguments of a function that has no transaction of its own.

use std::sync::Arc;

use tracing::Span;

use super::Call;
use crate::{
    context::Frame,
    guard::Guard,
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
