//! Detects deadlocks among the calls of one `Locks`.
//!
//! The wait graph records which path each call waits for, which holds that call is nested in, and
//! which hold has each path. A new wait is refused if following those edges leads back to one of
//! the caller's own holds. `Locks::snapshot` also lists the waiting calls from this graph.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use crate::{background::clock::Tick, error::Error, hold::Hold, path::LockPath, store::Store};

/// The waiting calls of one `Locks`, and the holders of its paths.
#[derive(Debug)]
pub(crate) struct WaitGraph {
    store: Arc<dyn Store>,
    graph: Mutex<Graph>,
}

#[derive(Debug, Default)]
struct Graph {
    /// The waiting calls, keyed by the id of their `Registration`.
    waiting: HashMap<u64, Waiting>,
    /// The id of the exclusive hold on each path, for stores that do not track their holders. The
    /// weak reference shows whether the hold still exists.
    holders: HashMap<LockPath, (u64, Weak<Hold>)>,
    /// When `holders` reaches this size, the entries of dropped holds are removed.
    prune_at: usize,
    last_id: u64,
}

/// A call that is waiting for a lock.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub(crate) path: LockPath,
    pub(crate) function: &'static str,
    pub(crate) since: Tick,
    /// The ids of the holds that enclose this call. They cannot be released while it waits. Holds
    /// of sibling futures can be released, so they are not included.
    enclosing: Vec<u64>,
}

impl WaitGraph {
    pub(crate) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self { store, graph: Mutex::default() })
    }

    /// Registers a call as waiting for `path` until the returned value is dropped. `enclosing` has
    /// the ids of the holds that the call is nested in.
    ///
    /// Returns `Error::Deadlock` if the holder of `path` waits, directly or indirectly, for one of
    /// those holds. A cycle is always completed by a wait, so it is enough to check when a wait
    /// starts or moves to another call chain.
    pub(crate) fn register(
        self: &Arc<Self>,
        enclosing: Vec<u64>,
        path: &LockPath,
        function: &'static str,
        since: Tick,
    ) -> Result<Registration, Error> {
        let waiting = Waiting { path: path.clone(), function, since, enclosing };
        let mut graph = self.graph();
        graph.last_id += 1;
        let id = graph.last_id;
        graph.enter(&*self.store, id, waiting)?;
        Ok(Registration { wait_graph: self.clone(), id })
    }

    /// Records `hold` as the holder of its path, unless the store tracks holders itself.
    pub(crate) fn add_holder(&self, hold: &Arc<Hold>) {
        // Skip a hold that has already left the queue, because it would overwrite the entry of its
        // successor. Skip shared holds too, because a waiter may be admitted alongside them, so
        // they do not prove a deadlock.
        if self.store.knows_holders() || hold.has_left_queue() || hold.kind().is_shared() {
            return;
        }
        let mut graph = self.graph();
        if graph.holders.len() >= graph.prune_at {
            graph.holders.retain(|_, (_, hold)| hold.strong_count() > 0);
            graph.prune_at = 64.max(2 * graph.holders.len());
        }
        graph.holders.insert(hold.path().clone(), (hold.id(), Arc::downgrade(hold)));
    }

    /// Removes the entry that `add_holder` made for `hold`, unless the path stays locked after this
    /// hold ends.
    pub(crate) fn remove_holder(&self, hold: &Hold) {
        if self.store.knows_holders() || hold.leaves_path_locked() {
            return;
        }
        let mut graph = self.graph();
        // The entry may already belong to the next holder, so compare the ids before removing it.
        if let Entry::Occupied(entry) = graph.holders.entry(hold.path().clone())
            && entry.get().0 == hold.root_id()
        {
            entry.remove();
        }
    }

    pub(crate) fn waiting_count(&self) -> usize {
        self.graph().waiting.len()
    }

    pub(crate) fn waiting(&self) -> Vec<Waiting> {
        let mut all: Vec<Waiting> = self.graph().waiting.values().cloned().collect();
        all.sort_by_key(|waiting| waiting.since);
        all
    }

    fn graph(&self) -> MutexGuard<'_, Graph> {
        self.graph.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Graph {
    fn enter(&mut self, store: &dyn Store, id: u64, waiting: Waiting) -> Result<(), Error> {
        if let Some(cycle) = self.cycle(store, &waiting.enclosing, &waiting.path) {
            return Err(Error::Deadlock { path: waiting.path, cycle });
        }
        self.waiting.insert(id, waiting);
        Ok(())
    }

    /// Returns the paths of the cycle that would form if a call nested in the holds `enclosing`
    /// waited for `path`.
    fn cycle(&self, store: &dyn Store, enclosing: &[u64], path: &LockPath) -> Option<Vec<LockPath>> {
        if enclosing.is_empty() {
            return None;
        }
        let mut routes = vec![vec![path.clone()]];
        let mut seen = vec![path.clone()];
        while let Some(route) = routes.pop() {
            let on = |path| store.holder(path).or_else(|| self.holders.get(path).map(|(id, _)| *id));
            let Some(holder) = route.last().and_then(on) else { continue };
            if enclosing.contains(&holder) {
                return Some(route);
            }
            // A body that joins several futures can wait for several paths at once, so the search
            // follows each of them.
            for next in self.waiting.values().filter(|waiting| waiting.enclosing.contains(&holder)) {
                if !seen.contains(&next.path) {
                    seen.push(next.path.clone());
                    let mut longer = route.clone();
                    longer.push(next.path.clone());
                    routes.push(longer);
                }
            }
        }
        None
    }
}

/// A waiting call's entry in the wait graph. Dropping this value removes the entry.
#[derive(Debug)]
pub(crate) struct Registration {
    wait_graph: Arc<WaitGraph>,
    id: u64,
}

impl Registration {
    /// Replaces the enclosing holds of a wait whose future has moved to another call chain. Returns
    /// `Error::Deadlock` if the wait now completes a cycle.
    pub(crate) fn set_enclosing(&self, enclosing: Vec<u64>) -> Result<(), Error> {
        let mut graph = self.wait_graph.graph();
        let Some(waiting) = graph.waiting.remove(&self.id) else { return Ok(()) };
        graph.enter(&*self.wait_graph.store, self.id, Waiting { enclosing, ..waiting })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.wait_graph.graph().waiting.remove(&self.id);
    }
}
