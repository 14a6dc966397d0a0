//! Decides which watches of a fence row a call in a moving queue may skip (G10).
//!
//! Each watch also checks for a deadlock, which reads all locks of the server. A holder that waits for the call
//! would usually stop the queue, so a moving queue needs that check only rarely.

use std::time::Duration;

use crate::background::clock::Tick;

/// The longest time for which a call in a moving queue skips its watches. A queue also moves when its first
/// waiter gives up, so the holder may be waiting for the call all the same.
const LONGEST_UNWATCHED: Duration = Duration::from_secs(2);

/// A call skips no watch if less of its `wait` remains. It needs that time for the pause before the next
/// watch, and for the server to find a deadlock during that watch.
const TIME_TO_FIND_DEADLOCK: Duration = Duration::from_millis(2500);

pub(super) struct SkippedWatches {
    unwatched_until: Tick,
}

impl SkippedWatches {
    pub(super) fn new(now: Tick) -> Self {
        Self { unwatched_until: now + LONGEST_UNWATCHED }
    }

    /// Returns `true` if the call skips the watch that is due `now`. Otherwise this records that the watch runs.
    pub(super) fn skip(&mut self, now: Tick, is_queue_moving: bool, remaining_wait: Duration) -> bool {
        if now < self.unwatched_until && is_queue_moving && remaining_wait > TIME_TO_FIND_DEADLOCK {
            return true;
        }
        *self = Self::new(now);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    /// Returns the times of the watches that run, in milliseconds, if one is due every 500 ms for 5 s.
    fn watches(is_queue_moving: bool, wait: Duration) -> Vec<u64> {
        let start = Tick::now();
        let mut skipped = SkippedWatches::new(start);
        let runs = |millis: &u64| {
            let elapsed = Duration::from_millis(*millis);
            !skipped.skip(start + elapsed, is_queue_moving, wait.saturating_sub(elapsed))
        };
        (1..=10).map(|number| number * 500).filter(runs).collect()
    }

    #[test]
    fn g10_a_queue_that_never_stops_is_still_checked_every_two_seconds() {
        assert_eq!(watches(true, LONG), [2000, 4000]);
    }

    #[test]
    fn g10_a_queue_that_stands_still_is_checked_at_every_watch() {
        assert_eq!(watches(false, LONG).len(), 10);
    }

    #[test]
    fn g10_no_watch_is_skipped_near_the_end_of_the_wait() {
        assert_eq!(watches(true, Duration::from_secs(6)), [2000, 3500, 4000, 4500, 5000]);
    }
}
