//! Finds the in-memory queue for an unfair lock, and remembers how long this process has kept that
//! lock.

use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::AtomicI64},
};

use tokio::sync::Notify;

use super::{Limit, LocalQueue, State, TimeSlice};
use crate::{background::clock::Tick, sync::Mutex};

/// One session's in-memory queues for unfair locks, by path. Each queue lives as long as a waiter,
/// a holder or a request refers to it.
pub(crate) struct LocalQueues {
    pub(super) limit: Limit,
    /// The ticket of the next call. Tickets start at 1, because a try-lock call uses the negated number.
    pub(super) next_ticket: AtomicI64,
    all: Mutex<HashMap<Arc<str>, Weak<LocalQueue>>>,
    /// For each recently dropped queue, how long this process had kept the lock and when the queue
    /// was dropped. A new queue for the same path continues from that value. Otherwise a process
    /// could reset its time limit, and keep the lock forever, by releasing and reacquiring it.
    left: Mutex<HashMap<Arc<str>, (TimeSlice, Tick)>>,
}

/// When the `left` map of recently dropped queues reaches this size, its outdated entries are
/// removed.
const LEFT: usize = 256;

impl LocalQueues {
    pub(crate) fn new(limit: Limit) -> Arc<Self> {
        Arc::new(Self {
            limit,
            next_ticket: AtomicI64::new(1),
            all: Mutex::default(),
            left: Mutex::default(),
        })
    }

    pub(crate) fn queue(self: &Arc<Self>, path: &Arc<str>) -> Arc<LocalQueue> {
        let mut all = self.all.lock();
        if let Some(queue) = all.get(path).and_then(Weak::upgrade) {
            return queue;
        }
        let queue = Arc::new(LocalQueue {
            path: path.clone(),
            queues: self.clone(),
            state: Mutex::new(State { slice: self.take_slice(path), ..State::default() }),
            settled: Notify::new(),
        });
        all.insert(path.clone(), Arc::downgrade(&queue));
        queue
    }

    fn take_slice(&self, path: &str) -> TimeSlice {
        let left = self.left.lock().remove(path);
        left.filter(|(_, at)| self.is_recent(*at)).map_or_else(TimeSlice::default, |(slice, _)| slice)
    }

    fn save_slice(&self, path: &Arc<str>, slice: TimeSlice) {
        let mut left = self.left.lock();
        if left.len() >= LEFT {
            left.retain(|_, (_, at)| self.is_recent(*at));
        }
        left.insert(path.clone(), (slice, Tick::now()));
    }

    /// Returns whether the lock was released only just now, at the time `left`. If so, other
    /// processes have not yet had time to notice the free lock and request it.
    fn is_recent(&self, left: Tick) -> bool {
        left.elapsed() < self.limit.longest / 4
    }
}

impl Drop for LocalQueue {
    fn drop(&mut self) {
        let slice = self.state.get_mut().slice;
        if slice.grants > 0 {
            self.queues.save_slice(&self.path, slice);
        }
        let mut all = self.queues.all.lock();
        // Remove the map entry only if it is dead, because a new queue may already have replaced
        // this one.
        if all.get(&self.path).is_some_and(|queue| queue.strong_count() == 0) {
            all.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LocalQueues {
        /// Returns the number of queues.
        pub(crate) fn count(&self) -> usize {
            self.all.lock().len()
        }
    }
}
