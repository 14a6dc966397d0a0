//! Turns a successful attempt into granted locks, which carry the open transaction to `begin`.

use std::{any::Any, fmt, sync::Arc, time::Duration};

use tokio::runtime::Handle;

use super::TransactionLock;
use crate::{
    background::clock::Tick,
    boxed::boxed,
    hold::{Contender, Done, Grant, Hold},
    store::{Expected, Reservation},
    transaction::{own::begin::Begun, pool::watched_task::spawn_watched},
};

/// The longest time that may pass between requesting a lock and reading the database's reply. After
/// that, the lock is not used.
///
/// The database starts its timer when it grants the lock. This process starts `timeout` only when
/// it reads the reply. After a long pause in between, the database may already have released the
/// lock.
pub(super) const MAX_GRANT_AGE: Duration = Duration::from_millis(500);

/// Owns the transaction of an attempt until `begin` continues it. Dropping this value closes the
/// connection, which ends the transaction.
pub(super) struct Open<DB: TransactionLock> {
    pub(super) begun: Option<Begun<DB>>,
    runtime: Handle,
    background: Handle,
}

impl<DB: TransactionLock> Open<DB> {
    pub(super) fn new(begun: Begun<DB>, runtime: &Handle, background: &Handle) -> Self {
        Self { begun: Some(begun), runtime: runtime.clone(), background: background.clone() }
    }

    /// Returns the hold of all `grants`, whose first part owns this transaction. Rolls back instead if
    /// the locks may already be lost. `sent` is the time at which they were requested.
    pub(super) async fn grant(
        mut self,
        grants: Vec<Grant>,
        reservation: &Arc<Reservation>,
        expected: &Expected,
        sent: Tick,
    ) -> Option<Arc<Hold>> {
        debug_assert!(self.begun.is_some() && grants.len() == reservation.paths.iter().count());

        let part = |grant| {
            let open = Self {
                begun: self.begun.take(),
                runtime: self.runtime.clone(),
                background: self.background.clone(),
            };
            Hold::new(grant, Box::new(GrantedLock { open, reservation: reservation.clone() }))
        };
        let parts: Vec<_> = grants.into_iter().map(part).collect();

        // Check the age after `Hold::new` has started the `timeout`. In the opposite order, a pause
        // between the two steps could go unnoticed.
        if reservation.register(&parts, expected) && sent.elapsed() < MAX_GRANT_AGE {
            reservation.step_aside();
            return Some(Hold::several(&parts));
        }

        // The transaction has moved into the first part, so take it back for the rollback.
        self.begun = parts[0].take_transaction();
        self.roll_back().await;
        None
    }

    pub(super) async fn roll_back(mut self) {
        if let Some(Begun { connection, identity, .. }) = &mut self.begun
            && DB::roll_back(connection).await.is_ok()
            && DB::restore(connection, identity).await.is_ok()
        {
            let _context = self.runtime.enter();
            self.begun = None;
        }
    }

    /// Rolls back, and then closes the connection. Closing alone would release
    /// the lock only when the server notices. A call with a `wait` of zero could then find the lock
    /// still held by its own failed attempt.
    pub(super) async fn close(mut self) {
        if let Some(begun) = &mut self.begun {
            let _ = DB::roll_back(&mut begun.connection).await;
            begun.connection.close_on_drop();
            let _context = self.runtime.enter();
            self.begun = None;
        }
    }
}

impl<DB: TransactionLock> Drop for Open<DB> {
    fn drop(&mut self) {
        if let Some(begun) = self.begun.take() {
            // Dropping a pool connection spawns a task, and this thread may not be inside a runtime.
            let _context = self.runtime.enter();
            // Close the socket now. `close_on_drop` would leave that to a task, which may never be polled.
            drop(begun.connection.detach());
        }
    }
}

/// Releases the lock on one path that was acquired inside a database transaction. The lock's `Hold`
/// owns this value.
struct GrantedLock<DB: TransactionLock> {
    open: Open<DB>,
    reservation: Arc<Reservation>,
}

impl<DB: TransactionLock> Contender for GrantedLock<DB> {
    fn transaction(&mut self) -> Option<&mut dyn Any> {
        Some(&mut self.open.begun)
    }

    fn release(self: Box<Self>, done: Done) {
        let Self { open, reservation } = *self;
        // If the call never continued the transaction that acquired the lock, roll it back now to
        // release the lock. Otherwise the transaction has already ended, which released the lock.
        if open.begun.is_some() {
            let runtime = open.runtime.clone();
            let background = open.background.clone();
            let rollback = async move {
                open.roll_back().await;
                drop((reservation, done));
            };
            spawn_watched(&runtime, &background, boxed(rollback));
        }
    }
}

impl<DB: TransactionLock> fmt::Debug for GrantedLock<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionLock").field("paths", &self.reservation.paths).finish_non_exhaustive()
    }
}
