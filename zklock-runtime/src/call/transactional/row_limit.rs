//! Applies an operator's `lock_timeout` or `innodb_lock_wait_timeout` to the wait for a fence row.
//!
//! A call waits for that row in short steps, so the server's own limit is never reached.

use std::time::Duration;

use crate::{
    background::clock::Tick,
    error::Error,
    hold::Hold,
    transaction::{Database, failed},
};

/// Adds up the time that a call spends at locked fence rows. Its time in the queue does not count.
#[derive(Default)]
pub(super) struct RowLimit {
    waited: Duration,
    /// This is `None` until it has been read, and `Duration::MAX` if the connection has no limit.
    limit: Option<Duration>,
}

impl RowLimit {
    /// Counts a wait that began at `since`.
    pub(super) fn add(&mut self, since: Tick) {
        self.waited += since.elapsed();
    }

    /// Reads the limit of `connection` once, after the call with the lock `hold` has first waited.
    pub(super) async fn read<DB: Database>(
        &mut self,
        connection: &mut DB::Connection,
        hold: &Hold,
    ) -> Result<(), Error> {
        if self.limit.is_none() && !self.waited.is_zero() {
            let limit = tokio::select! {
                biased;
                limit = DB::lowered_wait(connection) => limit.map_err(|error| failed(hold, error))?,
                reason = hold.ended() => return Err(hold.error(reason)),
            };
            self.limit = Some(limit.unwrap_or(Duration::MAX));
        }
        Ok(())
    }

    /// Returns how long the call may still wait, or fails if that time is used up.
    pub(super) fn check(&self, hold: &Hold) -> Result<Duration, Error> {
        let limit = self.limit.unwrap_or(Duration::MAX);
        limit.checked_sub(self.waited).ok_or_else(|| {
            let reason = format!(
                "an older transaction on the same path was still open after the connection's lock timeout of \
                 {limit:?}; retry, or raise that timeout"
            );
            failed(hold, reason)
        })
    }
}
