//! Decides for how long a call that keeps asking for its path waits at the fence row under each grant.
//!
//! Such a call is usually the holder of the waiting room, its *head*. The transaction that has locked the row,
//! the *owner*, can get the path again only between two of those grants.

use std::time::Duration;

use super::{Position, Stage, Step, Visit};
use crate::background::clock::Tick;

/// The head keeps each grant for a tenth of the time for which it has been blocked, within these limits. An
/// owner that asks again at once then waits little, and a long transaction costs the store few requests.
const RETRY_WAIT: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(100)];

/// The most that the head adds to `RETRY_WAIT` after it had to wait for its grant. The addition also delays
/// an owner, so the higher limit applies only after the head has been blocked for [`STARVING`].
const LONGEST_EXTRA: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];
const STARVING: Duration = Duration::from_secs(3);

/// The head adds nothing until it has been blocked for this long, so that a short transaction can lock its
/// path several times without a delay.
const EXTRA_AFTER: Duration = Duration::from_millis(300);

impl Visit {
    pub(super) fn retry(&mut self, now: Tick) -> Step {
        let blocked = now.since(*self.retries_since.get_or_insert(now));
        let mut limit = (blocked / 10).clamp(RETRY_WAIT[0], RETRY_WAIT[1]);
        // Calls that ignore the room, such as those of release 0.1.3, keep their grants until they
        // have the row. The head would always lose to them, so it keeps every second grant for longer
        // than it has waited for that grant. If the head did that with each grant, the heads of two
        // rooms would outbid each other.
        self.keeps_grant_long = !self.keeps_grant_long && self.position == Position::Head;
        if self.keeps_grant_long && blocked >= EXTRA_AFTER {
            limit += (now.since(self.asked) / 4 * 5)
                .min(blocked)
                .min(LONGEST_EXTRA[usize::from(blocked >= STARVING)]);
        }
        self.row_time += limit;
        self.attempt(Stage::Retrying, limit)
    }
}
