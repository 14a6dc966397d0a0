//! The limits on how long a step of a transaction waits for the server.

use std::{sync::Arc, time::Duration};

use crate::{error::LostReason, hold::Hold};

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
