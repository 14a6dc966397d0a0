//! Waits until PostgreSQL's lock table has room for the paths of a long takeover.

use std::time::Duration;

use super::Locking;
use crate::{
    backoff::Backoff, call::acquire::check_open, error::Error, path::list::Paths,
    transaction::until_commit::budget,
};

/// The pauses between attempts, because nothing announces that a share is free.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// The longest wait for the budget. The transactions that have the budget may be waiting for a path or a row of this
/// one, and neither the server nor a note would reveal that deadlock.
const MAX_WAIT: Duration = Duration::from_mins(1);

/// The `holder` in the `Error::Busy` of a call that has waited for the budget.
const BUDGET_HOLDERS: &str = "other transactions with many paths, which have all the room that \
    `max_locks_per_transaction` leaves for them";

impl Locking<'_> {
    /// Gets the shares that the transaction needs in order to add `missing` to its `held` paths. Returns `false` if it
    /// needs no further share.
    pub(super) async fn reserve(&mut self, held: usize, missing: &Paths) -> Result<bool, Error> {
        let paths = held + missing.iter().count();
        if budget::shares_for(paths) == budget::shares_for(held) {
            return Ok(false);
        }

        let locks = &self.request.locks;
        let until = self.until.min(locks.clock().now() + MAX_WAIT);
        let mut pauses = PAUSES;
        while !budget::reserve(self.tx, paths).await.map_err(|error| self.failed(error))? {
            let now = locks.clock().now();
            if now >= until {
                return Err(self.busy(missing.first().clone(), Some(BUDGET_HOLDERS.to_owned())));
            }
            locks.background().sleep_until(until.min(now + pauses.next_pause())).await;
            check_open(locks)?;
        }
        Ok(true)
    }
}
