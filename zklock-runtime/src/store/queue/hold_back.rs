//! Remembers the paths on which holding back is useless.
//!
//! A call that wants a transaction lock holds back while the path's queue has entries, so that the
//! queue can drain. That never happens if other callers, such as plain guards, keep using the queue.
//! A call that held back would then only lose its turns to them. Nor can a long queue drain in time, and
//! the repeated attempts of many processes would slow the server down.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, SystemTime},
};

use crate::path::LockPath;

/// After this many calls in a row have held back in vain, calls on that path join the queue at once.
const MAX_FAILURES: u8 = 2;

/// Calls on such a path still hold back at the start of each second, to find out whether the queue can
/// drain by now. It drains only if all processes hold back together, so they go by the time of day.
/// Clocks that disagree cost only speed.
const PROBE_TIME: Duration = Duration::from_millis(100);

/// A queue in which a call has waited for this long cannot drain while the calls hold back. This is
/// `PROBE_TIME` plus the 50 ms for which the last of those calls holds back.
const SLOW_WAIT: Duration = Duration::from_millis(150);

/// Each collection in `HoldBacks` is cleared when it has this many paths, to bound the memory.
const MAX_PATHS: usize = 1024;

/// What this process has learned about holding back on each path since its last transaction lock there.
#[derive(Debug, Default)]
pub(super) struct HoldBacks {
    /// The number of calls that have held back in vain.
    failures: HashMap<LockPath, u8>,
    /// The paths on which the latest wait in the queue took at least `SLOW_WAIT`.
    slow_queues: HashSet<LockPath>,
}

impl HoldBacks {
    pub(super) fn is_promising(&self, path: &LockPath) -> bool {
        if self.has_slow_queue(path) {
            return false;
        }

        self.failures.get(path).is_none_or(|&failures| failures < MAX_FAILURES)
            || SystemTime::UNIX_EPOCH
                .elapsed()
                .is_ok_and(|time| time.subsec_nanos() < PROBE_TIME.subsec_nanos())
    }

    pub(super) fn has_slow_queue(&self, path: &LockPath) -> bool {
        self.slow_queues.contains(path)
    }

    /// Records how long a call has `waited` in the queue of `path`, whether or not it got the lock.
    pub(super) fn on_end_of_wait(&mut self, path: &LockPath, waited: Duration) {
        if waited < SLOW_WAIT {
            self.slow_queues.remove(path);
            return;
        }

        if self.slow_queues.len() >= MAX_PATHS {
            self.slow_queues.clear();
        }
        self.slow_queues.insert(path.clone());
    }

    pub(super) fn on_failure(&mut self, path: &LockPath) {
        if self.failures.len() >= MAX_PATHS {
            self.failures.clear();
        }
        let failures = self.failures.entry(path.clone()).or_default();
        *failures = failures.saturating_add(1);
    }

    pub(super) fn on_transaction_lock(&mut self, path: &LockPath) {
        self.failures.remove(path);
        self.slow_queues.remove(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_hold_back_again_once_a_slow_queue_has_become_quick() {
        let path = LockPath::new("/orders").unwrap();
        let mut hold_backs = HoldBacks::default();

        hold_backs.on_end_of_wait(&path, SLOW_WAIT);
        assert!(!hold_backs.is_promising(&path));
        assert!(hold_backs.is_promising(&LockPath::new("/accounts").unwrap()));

        hold_backs.on_end_of_wait(&path, SLOW_WAIT / 2);
        assert!(hold_backs.is_promising(&path));

        hold_backs.on_end_of_wait(&path, SLOW_WAIT);
        hold_backs.on_transaction_lock(&path);
        assert!(hold_backs.is_promising(&path));
    }
}
