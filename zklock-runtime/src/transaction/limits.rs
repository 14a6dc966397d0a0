//! The limits on how long a step of a transaction waits for the server.

use std::{sync::Arc, time::Duration};

use crate::{
    error::{Error, LostReason},
    hold::Hold,
    sync::race,
};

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

/// Awaits `step`, unless the lock `hold` ends first.
pub(crate) async fn while_held<T>(hold: &Arc<Hold>, step: impl Future<Output = T>) -> Result<T, Error> {
    tokio::select! {
        biased;
        value = step => Ok(value),
        reason = over(hold) => Err(hold.error(reason)),
    }
}

/// How long a check that the call has not asked for waits for a locked row. This outlasts another call's
/// unsuccessful attempt at the row.
pub(crate) const ROW_CHECK_WAIT: Duration = Duration::from_millis(250);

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
    race(step, expiry).await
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
