//! The limits on how long a step of a transaction waits for the server.

use std::{sync::Arc, time::Duration};

use crate::{background::clock::Tick, error::LostReason, hold::Hold};

/// The time limit for restoring a connection's settings before it returns to the pool.
pub(crate) const RESTORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the lock `hold` is lost, released or timed out, and returns the reason. This
/// function uses its own timer for the timeout, so it does not depend on zklock's background
/// thread.
pub(crate) async fn over(hold: &Arc<Hold>) -> LostReason {
    loop {
        let deadline = tokio::time::sleep(hold.remaining().unwrap_or(Duration::MAX));
        tokio::select! {
            reason = hold.ended() => return reason,
            () = deadline => if let Err(reason) = hold.check() { return reason },
        }
    }
}

/// How long a check that the call has not asked for waits for a locked row. This outlasts another call's
/// unsuccessful attempt at the row.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_millis(250);

/// Awaits `step`, but for at most `allowance` once the lock `hold` has ended.
pub(crate) async fn until_after<T>(
    hold: &Arc<Hold>,
    allowance: Duration,
    step: impl Future<Output = T>,
) -> Option<T> {
    let expiry = async {
        over(hold).await;
        tokio::time::sleep(allowance).await;
    };
    tokio::select! {
        biased;
        value = step => Some(value),
        () = expiry => None,
    }
}

/// The time limits that tell a slow server from a silent one. They grow with the round trip of a transaction's
/// first statement, because a limit that expires makes more work for the server, or leaves an outcome unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    round_trip: Duration,
    began: Tick,
}

impl Patience {
    /// A longer measurement shows a stall or a wait for a lock, rather than the distance to the server.
    const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(500);

    /// Returns the limits for a transaction or savepoint that has just begun.
    pub(crate) fn new(round_trip: Duration) -> Self {
        Self { round_trip: round_trip.min(Self::LONGEST_ROUND_TRIP), began: Tick::now() }
    }

    /// Returns how long a reply may stay pending before zklock assumes that the body has left a statement running.
    pub(crate) fn for_pending_reply(self) -> Duration {
        Duration::from_millis(100) + 2 * self.round_trip
    }

    /// Returns the limit for a few statements that wait for nothing.
    pub(crate) fn for_statements(self) -> Duration {
        Duration::from_secs(2) + 6 * self.round_trip
    }

    /// Returns the limit for undoing the writes. InnoDB can take several times as long as it took to make them.
    pub(crate) fn for_undo(self) -> Duration {
        self.for_statements() + 4 * self.began.elapsed()
    }

    /// Adds to `limit` the time for a login and several prepared statements.
    pub(crate) fn with_login(self, limit: Duration) -> Duration {
        limit + 25 * self.round_trip
    }
}

/// Returns whether `step` ends within `limit`. A stall of this process uses up only a quarter of that limit.
pub(crate) async fn run_despite_stalls(limit: Duration, mut step: impl Future + Unpin) -> bool {
    const PARTS: u32 = 4;

    for _ in 0..PARTS {
        if tokio::time::timeout(limit / PARTS, &mut step).await.is_ok() {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{Instant, advance, sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);

    #[tokio::test(start_paused = true)]
    async fn a_step_continues_after_a_stall() {
        let step = async {
            advance(10 * LIMIT).await;
            sleep(LIMIT / 2).await;
        };
        assert!(run_despite_stalls(LIMIT, Box::pin(step)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_step_ends_at_the_limit() {
        let start = Instant::now();
        assert!(!run_despite_stalls(LIMIT, pending::<()>()).await);
        assert_eq!(start.elapsed(), LIMIT);
    }
}
