//! What a transaction remembers about its inner locks until it commits.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{
    hold::Hold,
    path::LockPath,
    sync::Mutex,
    token::Ensemble,
    transaction::driver::snapshots::{Dependency, ReadCounters},
};

/// The detector's state for one transaction.
#[derive(Default)]
pub(crate) struct InnerLocks {
    /// Set when a nested call acquires a lock and finds this transaction's snapshot outdated. The
    /// value is the connection's read counters at that moment. If they grow before the transaction
    /// ends, a query may have read outdated data.
    pub(super) stale_since: OnceLock<ReadCounters>,
    /// Set before an inner call changes the session's settings to watch for stale reads.
    has_watched: OnceLock<Arc<AtomicBool>>,
    pub(super) deferred: Mutex<Deferred>,
    /// The result of `Snapshots::is_read_committed`, once an inner lock has asked.
    pub(super) is_read_committed: OnceLock<bool>,
    /// The root ids of the semaphores that declare one permit, but have been given more with `set_permits`.
    pub(crate) raised_semaphores: OnceLock<HashSet<u64>>,
    /// The locks that the call chain already held at BEGIN, or whose fence rows a `requires_new` call has
    /// written since.
    earlier_locks: Mutex<Vec<EarlierLock>>,
}

struct EarlierLock {
    root_id: u64,
    path: LockPath,
    store: Ensemble,
    /// Whether the lock excludes all other holders, including those in other processes.
    is_exclusive: bool,
}

/// The inner locks whose fence rows are checked just before COMMIT.
#[derive(Default)]
pub(super) struct Deferred {
    pub(super) locks: Vec<Weak<Hold>>,
    /// How many of `locks` were granted before the transaction's last read from its snapshot.
    pub(super) before_last_read: usize,
    /// For each name in a locking read, how many of `locks` were granted before its last use.
    pub(super) dependencies: BTreeMap<Dependency, usize>,
    /// The connection's read counters at the latest grant.
    pub(super) since: Option<ReadCounters>,
}

impl InnerLocks {
    /// Returns whether the transaction's snapshot was found to be older than one of these locks.
    pub(crate) fn has_stale_snapshot(&self) -> bool {
        self.stale_since.get().is_some()
    }

    /// Returns the flag that a joined call sets before it watches for stale reads.
    pub(crate) fn watch_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(self.has_watched.get_or_init(Arc::default))
    }

    /// Returns whether a check for stale reads may have left a setting on the connection.
    pub(crate) fn may_be_watching(&self) -> bool {
        self.has_watched.get().is_some_and(|flag| flag.load(Ordering::Acquire))
    }

    /// Returns whether an inner lock has left a check for the commit.
    pub(crate) fn has_pending_checks(&self) -> bool {
        self.stale_since.get().is_some() || !self.deferred.lock().locks.is_empty()
    }

    pub(crate) fn note_earlier_lock(&self, part: &Hold) {
        let path = part.path().clone();
        let store = part.token().ensemble();
        let is_exclusive = part.kind().admits_one_holder() && store != Ensemble::MEMORY;
        self.earlier_locks.lock().push(EarlierLock { root_id: part.root_id(), path, store, is_exclusive });
    }

    /// Returns whether `part` re-enters a lock that was already held at BEGIN. The snapshot is then newer than
    /// that lock, and the transaction of an enclosing call may have locked its fence row.
    pub(crate) fn began_under(&self, part: &Hold) -> bool {
        self.earlier_locks.lock().iter().any(|earlier| earlier.root_id == part.root_id())
    }

    /// Returns whether the path of `part` was already locked exclusively in another store at BEGIN. That lock
    /// orders the transactions on the path by itself.
    pub(crate) fn began_under_another_store(&self, part: &Hold) -> bool {
        let store = part.token().ensemble();
        self.earlier_locks
            .lock()
            .iter()
            .any(|earlier| earlier.is_exclusive && earlier.store != store && earlier.path == *part.path())
    }
}
