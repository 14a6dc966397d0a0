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

/// The right to attempt a transaction lock on a path. Only one task of the process has this right
/// at a time, and the other tasks wait in the queue.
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

    /// Preserves the caller's position. If another task of this process starts to wait for the path
    /// during the attempt, it first puts `standby` into the queue.
    pub(crate) fn keep_turn(&self, standby: &Arc<Standby>) {
        self.shared.keep_turn(&self.path, standby);
    }

    /// Returns the identity of this process.
    pub(crate) fn identity(&self) -> &str {
        &self.shared.identity
    }

    /// Disables transaction locks for the rest of this session.
    pub(crate) fn mark_unfit(&self) {
        self.shared.mark_unfit(self.expected.session);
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

/// The data that a transaction must find if it runs in the database that stores the locks.
#[derive(Debug)]
pub(crate) struct Expected {
    pub(crate) session: Uuid,
    pub(crate) ensemble: Ensemble,
    /// The ids of this session's entries on the path that are released but may still be on the
    /// server. The transaction ignores them.
    pub(crate) leaving: Vec<i64>,
}

impl Shared {
    /// Reserves `path` for a transaction lock, unless a task of this process holds it or waits for
    /// it. Returns the data that the transaction must find in the database.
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

    /// Registers the standby wait of the call that has reserved `path`.
    pub(crate) fn keep_turn(&self, path: &LockPath, standby: &Arc<Standby>) {
        self.lock().reservations.entry(path.clone()).or_default().standby = Arc::downgrade(standby);
    }

    /// Registers the hold of a transaction lock, so that it is ended with all other holds if the
    /// lease runs out. Returns false if the lease has already run out.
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

    /// Disables transaction locks if `session` is still the current session. A transaction calls
    /// this when it cannot confirm that it runs in the database that stores the locks. The driver then
    /// renews its connection, because the pool may have moved to another server.
    pub(crate) fn mark_unfit(&self, session: Uuid) {
        let mut state = self.lock();
        state.is_unfit |= state.session == session;
        self.work.notify_one();
    }
}
