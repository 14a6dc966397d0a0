//! Remembers the paths on which holding back is useless.
//!
//! A call that wants a transaction lock holds back while the path's queue has entries, so that the
//! queue can drain. That never happens if other callers, such as plain guards, keep using the queue.
//! A call that held back would then only lose its turns to them.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime},
};

use crate::path::LockPath;

/// After this many calls in a row have held back in vain, calls on that path join the queue at once.
const MAX_FAILURES: u8 = 2;

/// Calls on such a path still hold back at the start of each second, to find out whether the queue can
/// drain by now. It drains only if all processes hold back together, so they go by the time of day.
/// Clocks that disagree cost only speed.
const PROBE_TIME: Duration = Duration::from_millis(100);

/// The number of paths at which all failures are forgotten, to bound the memory.
const MAX_PATHS: usize = 1024;

/// For each path, the number of calls that have held back in vain since its last transaction lock.
#[derive(Debug, Default)]
pub(super) struct HoldBacks {
    failures: HashMap<LockPath, u8>,
}

impl HoldBacks {
    pub(super) fn is_promising(&self, path: &LockPath) -> bool {
        self.failures.get(path).is_none_or(|&failures| failures < MAX_FAILURES)
            || SystemTime::UNIX_EPOCH
                .elapsed()
                .is_ok_and(|time| time.subsec_nanos() < PROBE_TIME.subsec_nanos())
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
    }
}
