//! The second form of a lock: taken by the transaction that needs it, and freed by its end.
//!
//! It is a lock of the database on the path, held by the transaction itself, so it costs no transaction of its own. It is taken only
//! where nobody stands in the path's line, and whoever comes to the front of the line waits until no transaction has it. So the
//! two forms exclude each other, and neither waits for the other on a connection.

use std::{
    any::{Any, TypeId},
    future::Future,
    sync::Arc,
    time::Duration,
};

use sqlx::pool::PoolConnection;
use tokio::runtime::Handle;
use uuid::Uuid;

use super::table::{Expected, Table};
use crate::{
    hold::{Contender, Done, Grant, Hold, Validity},
    options::LockOptions,
    path::LockPath,
    token::Ensemble,
};

/// The right to try it for a path. One task of a process has it at a time: others stand in line.
#[derive(Debug)]
pub(crate) struct Within {
    table: Arc<Table>,
    path: LockPath,
    expected: Expected,
}

/// A database whose transactions can take locks by themselves.
pub(crate) trait Takes: sqlx::Database {
    /// Begins a transaction on a connection of the service, and takes the lock of a path in it, if it is free. What is begun is
    /// open afterwards, whatever came of it.
    fn take(
        connection: &mut Self::Connection,
        expected: &Expected,
        path: &LockPath,
        opening: &Opening,
    ) -> impl Future<Output = sqlx::Result<Tried>> + Send;

    /// The same may succeed another time.
    fn is_passing(error: &sqlx::Error) -> bool;

    /// Ends what was begun.
    fn give_up(
        connection: &mut Self::Connection,
        opening: &Opening,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;
}

/// How the transaction is begun, beside its lock.
#[derive(Debug)]
pub(crate) struct Opening {
    pub(crate) timeout: Option<Duration>,
    /// Statements that come before BEGIN, where its limits cannot be set afterwards, and those that take them back.
    #[cfg_attr(not(feature = "mysql"), expect(dead_code, reason = "PostgreSQL sets them afterwards"))]
    pub(crate) before: String,
    #[cfg_attr(not(feature = "mysql"), expect(dead_code, reason = "PostgreSQL sets them afterwards"))]
    pub(crate) after: &'static str,
}

/// What came of a try.
#[derive(Debug)]
pub(crate) enum Tried {
    Taken(super::server::Token),
    /// Somebody has the lock, or waits for it.
    Busy,
    /// This is not the database of the locks, or a transaction there sees what was before its lock.
    Unfit,
}

impl Within {
    pub(crate) fn new(table: &Arc<Table>, path: &LockPath) -> Option<Self> {
        let expected = table.reserve(path)?;
        Some(Self { table: table.clone(), path: path.clone(), expected })
    }

    pub(crate) fn ensemble(&self) -> Ensemble {
        self.expected.ensemble
    }

    /// Begins a transaction on `connection`, and takes the lock in it, if it is free.
    ///
    /// What is given keeps the connection until somebody [takes it](Hold::take_connection) to go on with the transaction.
    pub(crate) async fn take<DB: Takes>(
        self,
        connection: PoolConnection<DB>,
        options: LockOptions,
        opening: Opening,
        runtime: Handle,
    ) -> Option<Arc<Hold>> {
        let mut open = Open { connection: Some(connection), opening, runtime };
        let connection = open.connection.as_deref_mut()?;
        let tried = DB::take(connection, &self.expected, &self.path, &open.opening).await;
        let token = match tried {
            Ok(Tried::Taken(token)) => token,
            Ok(tried) => {
                if matches!(tried, Tried::Unfit) {
                    self.table.mark_unfit(self.expected.session);
                }
                open.roll_back().await;
                return None;
            }
            Err(error) => {
                if matches!(error, sqlx::Error::Database(_)) && !DB::is_passing(&error) {
                    self.table.mark_unfit(self.expected.session);
                }
                tracing::debug!(target: "zklock", %error, "a transaction cannot take its lock by itself");
                return None;
            }
        };
        let grant = Grant {
            path: self.path.clone(),
            options,
            token: token.fencing(self.expected.ensemble, 0),
            attempt: Uuid::new_v4(),
            // The lock lasts as long as the transaction, whatever becomes of our session.
            validity: Validity::unlimited(),
        };
        Some(Hold::new(grant, Box::new(Inside { open: Some(Box::new(open)), within: self })))
    }
}

impl Drop for Within {
    fn drop(&mut self) {
        self.table.unreserve(&self.path);
    }
}

/// A connection in a transaction that the driver does not know of. Dropped as it is, it is closed.
struct Open<DB: Takes> {
    connection: Option<PoolConnection<DB>>,
    opening: Opening,
    runtime: Handle,
}

impl<DB: Takes> Open<DB> {
    async fn roll_back(mut self) {
        if let Some(connection) = self.connection.as_deref_mut()
            && DB::give_up(connection, &self.opening).await.is_ok()
        {
            let _context = self.runtime.enter();
            drop(self.connection.take());
        }
    }
}

impl<DB: Takes> Drop for Open<DB> {
    fn drop(&mut self) {
        if let Some(mut connection) = self.connection.take() {
            // Its drop spawns, and may be reached from outside of every runtime.
            let _context = self.runtime.enter();
            connection.close_on_drop();
            drop(connection);
        }
    }
}

/// The lock that a transaction has taken.
struct Inside<DB: Takes> {
    /// Until somebody goes on with the transaction.
    open: Option<Box<Open<DB>>>,
    within: Within,
}

impl<DB: Takes> Contender for Inside<DB> {
    fn release(self: Box<Self>, done: Done) {
        let Self { open, within } = *self;
        let Some(open) = open else {
            // It has ended with its transaction.
            drop(within);
            return;
        };
        let runtime = open.runtime.clone();
        runtime.spawn(async move {
            open.roll_back().await;
            drop(within);
            drop(done);
        });
    }

    fn connection(&mut self, wanted: TypeId) -> Option<Box<dyn Any + Send>> {
        if wanted != TypeId::of::<PoolConnection<DB>>() {
            return None;
        }
        let connection = self.open.take()?.connection.take()?;
        Some(Box::new(connection))
    }
}

impl<DB: Takes> std::fmt::Debug for Inside<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inside").field("path", &self.within.path).finish_non_exhaustive()
    }
}
