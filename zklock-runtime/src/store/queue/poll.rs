//! Decides how often a process asks the server whether its waiting requests have been granted.

use std::time::Duration;

/// The interval while notifications arrive, and the usual interval without them.
pub(super) const SLOW: Duration = Duration::from_millis(250);
const USUAL: Duration = Duration::from_millis(25);

/// The interval just after a queue has moved, on a server that has no notifications.
const FASTEST: Duration = Duration::from_millis(1);

/// Each path for which the process waits adds this much to the interval. Many paths would otherwise keep the
/// server busy.
const PER_PATH: Duration = Duration::from_micros(250);

/// Slows down polling while no queue moves, as for a standby that waits for days to become the leader. The
/// interval is the time without news divided by this factor.
const QUIET_FACTOR: u32 = 64;

/// What a process has seen of the queues in which it waits.
pub(super) struct Activity {
    pub(super) waiting_paths: usize,
    /// The time since the server last reported any news, which includes the grant of a free path.
    pub(super) since_change: Duration,
    /// The time since a request began to wait, or last saw its queue move.
    pub(super) since_move: Duration,
}

impl Activity {
    /// Returns the interval for a process that gets no notifications now. `can_notify` says whether its server has any.
    pub(super) fn interval(&self, can_notify: bool) -> Duration {
        let for_paths = PER_PATH * u32::try_from(self.waiting_paths).unwrap_or(u32::MAX);
        let when_quiet = (self.since_change / QUIET_FACTOR).min(SLOW);
        if can_notify {
            return for_paths.clamp(USUAL, SLOW).max(when_quiet);
        }
        // Only a poll can reveal a release here, and a queue that has just moved is likely to move again.
        (self.since_move / 4).max(for_paths).clamp(FASTEST, USUAL).max(when_quiet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the polls of a wait during which the queue stands still.
    fn polls(wait: Duration, waiting_paths: usize, has_other_grants: bool) -> usize {
        let next = |&since_move: &Duration| {
            let since_change = if has_other_grants { Duration::ZERO } else { since_move };
            Some(since_move + Activity { waiting_paths, since_change, since_move }.interval(false))
        };
        std::iter::successors(Some(Duration::ZERO), next).skip(1).take_while(|&time| time <= wait).count()
    }

    #[test]
    fn a_queue_that_has_just_moved_is_polled_quickly_unless_many_paths_wait() {
        assert_eq!(polls(Duration::from_millis(5), 1, false), 5);
        assert_eq!(polls(Duration::from_millis(100), 1000, false), 4);
    }

    #[test]
    fn a_long_wait_sends_few_polls() {
        for (seconds, most) in [(5, 169), (30, 350), (3600, 14_630)] {
            assert!(polls(Duration::from_secs(seconds), 1, false) <= most, "{seconds} s");
        }
        let beside_other_grants = |seconds| polls(Duration::from_secs(seconds), 1, true);
        assert_eq!(beside_other_grants(2) - beside_other_grants(1), 40);
    }
}
