//! Parks the calls for which a pool has no connection in sight, before they ask for their locks.
//!
//! Without this queue, every call of a flood would take its lock, wait for a connection until its `timeout`, and fail.
//! That wasted work grows with the flood until nothing commits. A parked call costs only its memory, blocks no other
//! process, and can wait for its whole `wait`.
//!
//! A pool has a few *slots* for each connection. A call occupies one while it asks for its lock, and from its grant to
//! its end. A call that waits for another holder occupies none, so a crowded path cannot hold up the other paths.
//! `state` has those rules. They decide only when a call asks, so a fault in them costs time, but no exclusion.
//!
//! The slots do not replace the pool's own queue, in which the holders wait among the application's queries.

mod state;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::sync::{Notify, Semaphore};

use self::state::{ASKING_TIME, State};
pub(crate) use self::state::{Priority, Turn};
use crate::{
    background::{clock::Tick, thread::Background},
    kind::Kind,
    path::LockPath,
    sync::Mutex,
};

/// With more slots than connections, the next holders are ready when a connection becomes free. Each further slot
/// would make a holder wait for one more transaction.
const SLOTS_PER_CONNECTION: usize = 3;

/// The calls of one `Locks` that want a connection from one pool.
#[derive(Debug)]
pub(crate) struct CallQueue {
    state: Mutex<State>,
    connections: usize,
    pub(crate) acquire_timeout: Duration,
    /// Has a permit for each connection that a call may occupy without holding its lock, which is half of the pool.
    pub(crate) waiters: Arc<Semaphore>,
}

impl CallQueue {
    pub(crate) fn new(connections: u32, acquire_timeout: Duration) -> Self {
        let connections = (connections as usize).min(Semaphore::MAX_PERMITS);
        Self {
            state: Mutex::new(State::new(connections.saturating_mul(SLOTS_PER_CONNECTION))),
            connections,
            acquire_timeout,
            waiters: Arc::new(Semaphore::new(connections / 2)),
        }
    }

    /// Adds a call whose first path is `path`. If the result has a [`Turn`], the call must await that before it asks
    /// for its lock, and must then call [`Slot::on_asked`].
    pub(crate) fn enter(
        self: &Arc<Self>,
        path: &LockPath,
        kind: Kind,
        priority: Priority,
        background: &Arc<Background>,
    ) -> (Slot, Option<Turn>) {
        let has_lock = !path.is_none();
        // The readers of a path can all be granted at once, so each of them needs a slot.
        let path = (has_lock && kind != Kind::Read).then(|| path.clone());
        let target = path.clone().map(|path| (path, kind.permits().unwrap_or(1) as usize));

        let mut state = self.state.lock();
        let (id, turn) = state.enter(priority, target, background.clock().now());
        let needs_timer = turn.is_some() && !std::mem::replace(&mut state.has_timer, true);
        drop(state);

        let background = background.clone();
        if needs_timer {
            background.serve(self.clone().advance_periodically(background.clone()));
        }
        let slot = Slot { queue: self.clone(), background, id, path, has_lock, stage: Stage::Asking };
        (slot, turn)
    }

    /// Frees the slots of calls that have turned out to be waiters, for as long as any call is parked. The calls cannot
    /// do that themselves, because the application may have stopped polling them.
    async fn advance_periodically(self: Arc<Self>, background: Arc<Background>) {
        loop {
            background.sleep_until(background.clock().now() + ASKING_TIME / 4).await;
            let mut state = self.state.lock();
            state.advance(background.clock().now());
            if !state.has_parked_calls() {
                state.has_timer = false;
                return;
            }
        }
    }

    /// Returns whether a new call would probably stay parked for longer than `limit`.
    pub(crate) fn exceeds(&self, limit: Duration) -> bool {
        self.state.lock().backlog.exceeds(limit)
    }

    pub(crate) fn has_parked_calls(&self) -> bool {
        self.state.lock().has_parked_calls()
    }

    /// Returns whether the holders of this queue need at most half of the pool.
    pub(super) fn has_few_holders(&self) -> bool {
        self.state.lock().holders <= self.connections / 2
    }
}

/// The queue for the transactions whose pool is not known, which no call enters.
impl Default for CallQueue {
    fn default() -> Self {
        Self::new(0, Duration::ZERO)
    }
}

/// One call's entry in a [`CallQueue`], from its arrival to its end.
#[derive(Debug)]
pub(crate) struct Slot {
    queue: Arc<CallQueue>,
    background: Arc<Background>,
    id: state::Id,
    /// The first path, unless the call is a reader or has no lock.
    path: Option<LockPath>,
    has_lock: bool,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The call is parked, or has asked for its lock.
    Asking,
    Holding {
        granted: Tick,
        connected: Option<Tick>,
        /// The waiters that have followed the call in this process, if there are any.
        front: Option<Arc<Front>>,
    },
    /// The call has given its grant back.
    Vacated,
}

impl Slot {
    /// Lets a parked call ask for its lock although its turn has not come.
    pub(crate) fn skip_queue(&self) {
        self.queue.state.lock().unpark(self.id, self.background.clock().now());
    }

    /// Records that the request of a call that was parked has its position in the store.
    pub(crate) fn on_asked(&self) {
        let mut state = self.queue.state.lock();
        state.on_asked(self.id, self.path.as_ref());
        state.advance(self.background.clock().now());
    }

    /// Returns the front of the path's waiters, for a call that is no longer parked.
    pub(crate) fn front(&self) -> Option<Arc<Front>> {
        self.queue.state.lock().front(self.path.as_ref()?, || Front::new(self.queue.connections))
    }

    /// Counts the call as a holder, even if all slots are occupied.
    pub(crate) fn on_grant(&mut self) {
        let now = self.background.clock().now();
        let mut state = self.queue.state.lock();
        let front = match self.stage {
            Stage::Asking => state.on_grant(self.id, self.path.as_ref(), self.has_lock),
            Stage::Holding { .. } => return,
            Stage::Vacated => None,
        };
        state.add_holder(self.id);
        state.advance(now);
        drop(state);

        if let Some(front) = &front {
            front.granted.notify_waiters();
        }
        self.stage = Stage::Holding { granted: now, connected: None, front };
    }

    pub(crate) fn on_connected(&mut self) {
        if let Stage::Holding { connected, front: Some(_), .. } = &mut self.stage {
            *connected = Some(self.background.clock().now());
        }
    }

    /// Frees the slot, because the call has ended or is about to wait for its lock again.
    pub(crate) fn vacate(&mut self) {
        let now = self.background.clock().now();
        let previous = std::mem::replace(&mut self.stage, Stage::Vacated);
        if let Stage::Holding { granted, connected: Some(connected), front: Some(front) } = &previous
            && connected.since(*granted) > 4 * now.since(*connected)
        {
            front.is_pool_bound.store(true, Relaxed);
        }

        let mut state = self.queue.state.lock();
        match previous {
            Stage::Asking => state.withdraw(self.id, self.path.as_ref()),
            Stage::Holding { .. } => state.remove_holder(self.id),
            Stage::Vacated => {}
        }
        state.advance(now);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.vacate();
    }
}

/// The first waiters of one path in this process, which may ask a busy pool for their connections before their grants.
#[derive(Debug)]
pub(crate) struct Front {
    /// Has a permit for each of those waiters, and serves the others in their order.
    pub(super) positions: Semaphore,
    /// Notified when a waiter of the path gets its grant.
    pub(super) granted: Notify,
    /// Set if a holder has spent most of its time waiting for a connection, until a waiter has taken one in vain.
    pub(super) is_pool_bound: AtomicBool,
}

impl Front {
    const MAX_POSITIONS: usize = 8;

    fn new(connections: usize) -> Self {
        Self {
            positions: Semaphore::new((connections / 2).min(Self::MAX_POSITIONS)),
            granted: Notify::new(),
            is_pool_bound: AtomicBool::new(false),
        }
    }
}
