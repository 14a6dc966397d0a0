//! The connection and state of a call's own transaction.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::pool::PoolConnection;
use sqlx_core::transaction::TransactionManager;
use tokio::runtime::Handle;

use super::{
    commit_work::TrackedWork,
    running::{Running, Stopper},
};
use crate::{
    backoff::Backoff,
    error::Error,
    hold::{Attached, Hold, Stop},
    observe::log,
    transaction::{
        driver::Database, errors::Impossible, limits::RESTORE_TIMEOUT, once::Claim,
        pool::writer_queue::WriterPermit,
    },
};

/// How long a background task keeps trying to abort a transaction whose `OwnTransaction` was dropped.
///
/// The distributed lock is released earlier, after its grace period. That is safe because the old
/// transaction still has the fence row locked, so the next holder's transaction waits for it.
const ABORT_RETRY_PERIOD: Duration = Duration::from_mins(1);

/// Owns a transaction's connection from before BEGIN until the transaction has certainly ended.
pub(crate) struct OwnTransaction<DB: Database> {
    /// `None` once the connection has been returned to the pool or closed.
    pub(crate) connection: Option<PoolConnection<DB>>,
    pub(crate) phase: Phase,
    pub(crate) running: Arc<Running<DB>>,
    hold: Arc<Hold>,
    /// Keeps the distributed lock from being released while the transaction may be open. This is
    /// `None` once the transaction has certainly ended.
    attached: Option<Attached>,
    /// The runtime that drives the pool's connections.
    pub(crate) handle: Handle,
    grace: Duration,
    /// The claim on the idempotency key, if the call has `once`.
    pub(crate) claim: Option<Claim>,
    /// Lets this transaction write while the pool's other transactions wait. Only SQLite uses it,
    /// because SQLite allows one writer at a time.
    pub(crate) turn: Option<WriterPermit>,
    /// The `after_commit` work that depends on the COMMIT, if there is any.
    pub(super) work: Weak<TrackedWork>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The connection is in the state in which it came from the pool.
    Idle,
    /// BEGIN, or a statement before it, is in progress. The body has written nothing, and
    /// sqlx's transaction depth may be wrong.
    Busy,
    /// The transaction has begun. The body or the database may have ended it since.
    Open,
    /// zklock has verified that the transaction that it began is still open, and has sent nothing
    /// but COMMIT or ROLLBACK since.
    Certain,
}

impl<DB: Database> OwnTransaction<DB> {
    pub(crate) fn new(
        connection: PoolConnection<DB>,
        running: Arc<Running<DB>>,
        hold: &Arc<Hold>,
        grace: Duration,
    ) -> Self {
        let attached = hold.attach(&(Arc::new(Stopper(running.clone())) as Arc<dyn Stop>));
        Self {
            connection: Some(connection),
            phase: Phase::Idle,
            running,
            hold: hold.clone(),
            attached: Some(attached),
            handle: Handle::current(),
            grace,
            claim: None,
            turn: None,
            work: Weak::new(),
        }
    }

    pub(crate) fn hold(&self) -> &Arc<Hold> {
        &self.hold
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn grace(&self) -> Duration {
        self.grace
    }

    pub(crate) fn running(&self) -> &Arc<Running<DB>> {
        &self.running
    }

    pub(crate) fn enter(&mut self, phase: Phase) {
        self.phase = phase;
    }

    pub(crate) fn connection(&mut self) -> Result<&mut DB::Connection, Error> {
        self.connection.as_deref_mut().ok_or_else(|| Impossible::UsedAfterEnd.into())
    }

    /// Borrows the connection together with the place for the claim on the `once` key.
    pub(super) fn connection_and_claim(
        &mut self,
    ) -> Result<(&mut DB::Connection, &mut Option<Claim>), Error> {
        let connection = self.connection.as_deref_mut().ok_or(Impossible::UsedAfterEnd)?;
        Ok((connection, &mut self.claim))
    }

    /// Returns whether sqlx still considers the transaction open. When a nested BEGIN is cancelled,
    /// sqlx can roll back the whole transaction. Anything that the body wrote after that was
    /// committed immediately.
    ///
    /// In sqlx-core 0.9.1, `Transaction::begin` creates the value that rolls back on drop before it
    /// awaits the driver. `a_cancelled_nested_begin_causes_no_false_commit` in
    /// `transaction/tests/ended.rs` tests this.
    pub(crate) fn is_counted(&self) -> bool {
        self.connection.as_deref().is_some_and(|open| DB::TransactionManager::get_transaction_depth(open) > 0)
    }

    /// Records that the transaction has certainly ended, which allows the lock to be released.
    /// Returns whether the connection may return to the pool.
    pub(crate) fn conclude(&mut self) -> bool {
        let reusable = self.running.end();
        self.attached = None;
        // Stop marking the idempotency key as running on this connection before another call gets
        // the connection. A later call with the same key would otherwise be mistaken for a call
        // nested inside this one.
        self.claim = None;
        self.turn = None;
        reusable
    }

    /// Restores the connection's settings and returns it to the pool. Closes the connection if that
    /// fails.
    pub(crate) async fn give_back(mut self: Box<Self>) {
        let Some(connection) = self.connection.as_deref_mut() else { return };
        let restore = DB::restore(connection, &self.running.identity);
        if let Ok(Ok(())) = tokio::time::timeout(RESTORE_TIMEOUT, restore).await {
            drop(self.connection.take());
        }
        // If the connection was not returned above, `Drop` closes it.
    }

    /// Closes the connection. The server may still execute what has already been sent, but gets no
    /// further statements.
    pub(crate) fn cut(&mut self) {
        if let Some(mut connection) = self.connection.take() {
            // Dropping a pool connection spawns a task, and this thread may not be inside a
            // runtime.
            // See `PoolConnection::drop` in sqlx-core 0.9.1.
            let _context = self.handle.enter();
            connection.close_on_drop();
            drop(connection);
        }
    }
}

/// Closes the connection. If the transaction may still be open, typically because the runtime is
/// shutting down, this also aborts it from zklock's background thread.
impl<DB: Database> Drop for OwnTransaction<DB> {
    fn drop(&mut self) {
        if self.attached.is_some() && !DB::IN_PROCESS {
            // Close the socket now. `cut` leaves that to a task, which an idle runtime never polls.
            let _context = self.handle.enter();
            drop(self.connection.take().map(PoolConnection::detach));
        }
        self.cut();

        let Some(attached) = self.attached.take() else { return };
        attached.commit_is_over();
        if !matches!(self.phase, Phase::Open | Phase::Certain) {
            self.running.end();
            return;
        }

        let running = self.running.clone();
        let hold = self.hold.clone();
        self.running.background().handle().spawn(hold.span().boxed(async move {
            let until = tokio::time::Instant::now() + ABORT_RETRY_PERIOD;
            let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));
            while let Err(error) = running.stop().await {
                if tokio::time::Instant::now() >= until {
                    log!(error: path = %hold.path(), %error,
                        "could not confirm that a transaction has ended; if the transaction is still open, \
                         the database's own timeouts will end it");
                    break;
                }
                tokio::time::sleep(backoff.next_pause()).await;
            }

            running.end();
            drop(attached);
        }));
    }
}
