//! Keeps one process from monopolizing an unfair lock.

use std::time::Duration;

use crate::background::clock::Tick;

/// Measures how long this process has kept an unfair lock since other processes last had a chance
/// at it.
///
/// Other processes never see the lock free if its node is handed over in memory, or deleted and
/// recreated in one batch. The slice therefore spans nodes. When it is used up, the node is
/// deleted, and our next create waits until the other watchers have had time to send theirs
/// (`unfair::give_way`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeSlice {
    since: Option<Tick>,
    pub(crate) grants: u32,
}

/// The limits of a time slice. `longest` bounds how long other processes wait, and `most` bounds
/// how often they are overtaken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) longest: Duration,
    pub(crate) most: u32,
}

/// Giving way takes three round trips, or about a millisecond with a nearby server. A 20 ms slice
/// keeps that overhead at 5%, and is too short for users to notice. The count matters only for very
/// short holds: 1024 holds of 10 µs take half a slice.
impl Default for Limit {
    fn default() -> Self {
        Self { longest: Duration::from_millis(20), most: 1024 }
    }
}

impl TimeSlice {
    pub(crate) fn is_used_up(&self, limit: Limit, now: Tick) -> bool {
        self.grants >= limit.most || self.since.is_some_and(|since| now.since(since) >= limit.longest)
    }

    pub(crate) fn count(&mut self, now: Tick) {
        self.since.get_or_insert(now);
        self.grants += 1;
    }
}
