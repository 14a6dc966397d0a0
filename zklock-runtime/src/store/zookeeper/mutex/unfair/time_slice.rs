//! Keeps one process from monopolizing an unfair lock.

use std::time::Duration;

use crate::background::clock::Tick;

/// Measures how long this process has kept an unfair lock since other processes last had a chance
/// at it.
///
/// Other processes never see the lock free if we pass its node between our own tasks, or delete and
/// recreate the node in one request. The measurement therefore continues across nodes. When the
/// limit is reached, we delete the node and delay our next create, so that other processes can send
/// theirs first (`unfair::give_way`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeSlice {
    since: Option<Tick>,
    pub(crate) grants: u32,
}

/// Limits how long one process may keep an unfair lock. `longest` is the maximum time, and `most`
/// is the maximum number of consecutive grants within the process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) longest: Duration,
    pub(crate) most: u32,
}

/// By default, a process may pass an unfair lock among its own tasks for 20 ms or 1024 times,
/// whichever comes first. It must then let other processes try.
///
/// That pause costs round trips to the server, so a shorter slice would lower the throughput. The
/// limit of 1024 is reached first only if each task holds the lock very briefly.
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
