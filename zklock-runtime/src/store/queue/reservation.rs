//! Support for transaction locks, which the caller's own transaction takes and its COMMIT or
//! ROLLBACK releases.
//!
//! A transaction lock is a database lock on the path, so it needs no extra transaction. A
//! transaction takes it only if the path's queue is empty, and the first entry of a queue is
//! granted only when no transaction holds the path. The two forms therefore exclude each other, and
//! neither blocks a connection while it waits for the other.

use std::{
    collections::hash_map::Entry,
    sync::{Arc, Weak},
};

use uuid::Uuid;

use super::{
    shared::{Holder, Shared},
    standby::Standby,
};
use crate::{background::clock::Tick, hold::Hold, path::LockPath, token::Ensemble};

/// The right to try to lock a path inside a transaction, without joining the queue. Only one task
/// of the process has this right for a path at a time, and the other tasks wait in the queue.
#[derive(Debug)]
pub(crate) struct Reservation {
    pub(crate) shared: Arc<Shared>,
    pub(crate) path: LockPath,
    pub(crate) expected: Expected,
}

impl Reservation {
    pub(crate) fn new(shared: &Arc<Shared>, path: &LockPath) -> Option<Self> {
        let expected = shared.reserve(path)?;
        Some(Self { shared: shared.clone(), path: path.clone(), expected })
    }

    /// Reserves this caller's position in the queue while it tries to take the lock inside its
    /// transaction.
    ///
    /// `standby` is the queue request that the caller sends if that attempt fails. If another task
    /// of this process starts to wait for the same path first, that task sends `standby` ahead of
    /// its own request.
    pub(crate) fn keep_turn(&self, standby: &Arc<Standby>) {
        self.shared.keep_turn(&self.path, standby);
    }

    /// Returns the identity of this process.
    pub(crate) fn identity(&self) -> &str {
        &self.shared.identity
    }

    /// Stops calls from taking locks inside their transactions for the rest of this session. They
    /// use the queue instead.
    pub(crate) fn mark_unsupported(&self) {
        self.shared.mark_unsupported(self.expected.session);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shared.unreserve(&self.path);
    }
}

/// The state of a path on which a transaction holds or attempts a transaction lock.
#[derive(Debug, Default)]
pub(super) struct Reserved {
    pub(super) standby: Weak<Standby>,
    pub(super) holder: Option<Holder>,
}

/// The values that a transaction checks before it takes a lock directly. `session` and `ensemble`
/// must exist in the transaction's database, which proves that this database stores the locks.
#[derive(Debug)]
pub(crate) struct Expected {
    pub(crate) session: Uuid,
    pub(crate) ensemble: Ensemble,
    /// The ids of this process's earlier requests for the path that have been released, but whose
    /// rows may not be deleted yet. The transaction ignores these rows when it checks that the
    /// queue is empty.
    pub(crate) leaving: Vec<i64>,
}

impl Shared {
    /// Reserves `path`, so that the caller can try to lock it inside a transaction. Returns the
    /// values that the transaction must verify in the database. Returns `None` if the caller must
    /// use the queue, for example because another task of this process holds the path or waits for
    /// it.
    pub(crate) fn reserve(&self, path: &LockPath) -> Option<Expected> {
        let mut state = self.lock();
        let may_try = !state.is_closed && !state.is_unfit && !state.queues.is_wanted(path);
        match state.reservations.entry(path.clone()) {
            Entry::Vacant(free) if may_try => free.insert(Reserved::default()),
            _ => return None,
        };
        Some(Expected {
            session: state.session,
            ensemble: state.ensemble,
            leaving: state.queues.leaving_from(path),
        })
    }

    /// Stores `standby`, the fallback queue request of the call that is trying to lock `path`
    /// inside its transaction. A later waiter in this process starts that request before its own.
    pub(crate) fn keep_turn(&self, path: &LockPath, standby: &Arc<Standby>) {
        self.lock().reservations.entry(path.clone()).or_default().standby = Arc::downgrade(standby);
    }

    /// Registers a lock that was taken inside a transaction, so that it is marked as lost if this
    /// process's heartbeats stop being acknowledged. Returns false if that has already happened.
    pub(crate) fn watch(&self, hold: &Arc<Hold>) -> bool {
        let mut state = self.lock();
        if let Some(reserved) = state.reservations.get_mut(hold.path()) {
            reserved.holder = Some(Holder { hold: Arc::downgrade(hold), function: hold.function() });
        }
        state.lease.verdict(Tick::now()).is_none()
    }

    /// Removes the reservation after the transaction has ended or has failed to get the lock.
    pub(crate) fn unreserve(&self, path: &LockPath) {
        let mut state = self.lock();
        state.reservations.remove(path);
        if state.queues.is_wanted(path) {
            state.has_freed = true;
            self.work.notify_one();
        }
    }

    /// Stops calls from taking locks inside their transactions, unless `session` has already been
    /// replaced. A transaction calls this when it cannot confirm that its database stores the
    /// locks. The lock store then opens a new connection, because the pool may have moved to
    /// another server.
    pub(crate) fn mark_unsupported(&self, session: Uuid) {
        let mut state = self.lock();
        state.is_unfit |= state.session == session;
        self.work.notify_one();
    }
}
