//! Who waits for whom inside this process: finds the circles that would never end, and is what a snapshot shows.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use crate::{background::clock::Tick, error::Error, hold::Hold, path::LockPath, store::Store};

/// The calls of one `Locks` that wait, and the paths that its holds are on.
#[derive(Debug)]
pub(crate) struct Waits {
    store: Arc<dyn Store>,
    graph: Mutex<Graph>,
}

#[derive(Debug, Default)]
struct Graph {
    /// What each waiting call is after.
    waiting: HashMap<u64, Waiting>,
    /// Which hold is on a path, by its id, where the backend does not know; and whether there still is one.
    holders: HashMap<LockPath, (u64, Weak<Hold>)>,
    /// With so many, those that are gone and were not taken out are looked for.
    crowded: usize,
    last: u64,
}

/// A call that waits in a queue.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub(crate) path: LockPath,
    pub(crate) function: &'static str,
    pub(crate) since: Tick,
    /// The holds that the call is in: they cannot end before the wait does. What its siblings hold can.
    under: Vec<u64>,
}

impl Waits {
    pub(crate) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self { store, graph: Mutex::default() })
    }

    /// Notes that a call waits for `path`, until the returned value is dropped. One that is `under` no hold closes no circle.
    ///
    /// Errors with `Deadlock` where a circle of holders leads back to one that the call is under. Looking when a wait
    /// starts, or comes into another chain, is enough: a circle closes with its last wait.
    pub(crate) fn wait(
        self: &Arc<Self>,
        under: Vec<u64>,
        path: &LockPath,
        function: &'static str,
        since: Tick,
    ) -> Result<Ticket, Error> {
        let waiting = Waiting { path: path.clone(), function, since, under };
        let mut graph = self.graph();
        graph.last += 1;
        let id = graph.last;
        graph.enter(&*self.store, id, waiting)?;
        Ok(Ticket { waits: self.clone(), id })
    }

    /// Notes that `hold` is on its path, where the backend does not know.
    pub(crate) fn held(&self, hold: &Arc<Hold>) {
        // One that ended on its way may have a successor, which is then noted.
        // Sharers are not noted: a waiter may get in beside them, so they prove no circle.
        if self.store.knows_holders() || hold.has_left_queue() || hold.kind().is_shared() {
            return;
        }
        let mut graph = self.graph();
        if graph.holders.len() >= graph.crowded {
            graph.holders.retain(|_, (_, hold)| hold.strong_count() > 0);
            graph.crowded = 64.max(2 * graph.holders.len());
        }
        graph.holders.insert(hold.path().clone(), (hold.id(), Arc::downgrade(hold)));
    }

    /// Ends what `held` has noted, if it has, once nothing has the path any more.
    pub(crate) fn not_held(&self, hold: &Hold) {
        if self.store.knows_holders() || hold.leaves_path_locked() {
            return;
        }
        let mut graph = self.graph();
        // The next holder may have been noted already.
        if let Entry::Occupied(noted) = graph.holders.entry(hold.path().clone())
            && noted.get().0 == hold.root_id()
        {
            noted.remove();
        }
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
        if let Some(cycle) = self.cycle(store, &waiting.under, &waiting.path) {
            return Err(Error::Deadlock { path: waiting.path, cycle });
        }
        self.waiting.insert(id, waiting);
        Ok(())
    }

    /// The paths of the circle that a wait under the holds `under` for `path` would close.
    fn cycle(&self, store: &dyn Store, under: &[u64], path: &LockPath) -> Option<Vec<LockPath>> {
        if under.is_empty() {
            return None;
        }
        let mut ways = vec![vec![path.clone()]];
        let mut seen = vec![path.clone()];
        while let Some(way) = ways.pop() {
            let on = |path| store.holder(path).or_else(|| self.holders.get(path).map(|(id, _)| *id));
            let Some(holder) = way.last().and_then(on) else { continue };
            if under.contains(&holder) {
                return Some(way);
            }
            // A body that joins futures may wait for several paths at once: each is a way that the circle may take.
            for next in self.waiting.values().filter(|waiting| waiting.under.contains(&holder)) {
                if !seen.contains(&next.path) {
                    seen.push(next.path.clone());
                    let mut longer = way.clone();
                    longer.push(next.path.clone());
                    ways.push(longer);
                }
            }
        }
        None
    }
}

/// A wait that is noted.
#[derive(Debug)]
pub(crate) struct Ticket {
    waits: Arc<Waits>,
    id: u64,
}

impl Ticket {
    /// The wait goes on under other holds. Errors with `Deadlock` where it closes a circle there.
    pub(crate) fn move_under(&self, under: Vec<u64>) -> Result<(), Error> {
        let mut graph = self.waits.graph();
        let Some(waiting) = graph.waiting.remove(&self.id) else { return Ok(()) };
        graph.enter(&*self.waits.store, self.id, Waiting { under, ..waiting })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.waits.graph().waiting.remove(&self.id);
    }
}
