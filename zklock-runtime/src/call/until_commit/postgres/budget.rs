//! Waits until PostgreSQL's lock table has room for the paths of a long takeover.

use std::time::Duration;

use super::Locking;
use crate::{
    backoff::Backoff, call::acquire::check_open, error::Error, path::list::Paths,
    transaction::until_commit::budget,
};

/// The pauses between attempts, because nothing announces that a share is free.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// How long a transaction that already has paths waits for shares. A waiter in the queue cannot return its shares, and
/// may be waiting for one of those paths. After this time, the room in the lock table therefore decides alone.
const SHARES_WAIT: Duration = Duration::from_millis(250);

/// The longest wait for the budget. The transactions that have the budget may be waiting for a path or a row of this
/// one, and neither the server nor a note would reveal that deadlock.
const MAX_WAIT: Duration = Duration::from_mins(1);

/// The `holder` in the `Error::Busy` of a call that has waited for the budget.
const BUDGET_HOLDERS: &str = "other transactions with many paths, which have all the room that \
    `max_locks_per_transaction` leaves for them";

impl Locking<'_> {
    /// Gets the room that the transaction needs in order to add `missing` to its `held` paths. Returns `false` if it
    /// needs no further room.
    pub(super) async fn reserve(&mut self, held: usize, missing: &Paths) -> Result<bool, Error> {
        let added = missing.iter().count();
        let paths = held + added;
        if budget::shares_for(paths) == budget::shares_for(held) {
            return Ok(false);
        }

        let locks = &self.request.locks;
        let began = locks.clock().now();
        let until = self.until.min(began + MAX_WAIT);
        let mut pauses = PAUSES;
        // The server has reserved enough entries for a burst of short lists.
        let mut needs_shares = added > budget::PATHS_PER_SHARE;

        while !budget::reserve(self.tx, paths, needs_shares).await.map_err(|error| self.failed(error))? {
            let now = locks.clock().now();
            if now >= until {
                return Err(self.busy(missing.first().clone(), Some(BUDGET_HOLDERS.to_owned())));
            }
            locks.background().sleep_until(until.min(now + pauses.next_pause())).await;
            check_open(locks)?;
            needs_shares &= held == 0 || locks.clock().elapsed(began) < SHARES_WAIT;
        }
        Ok(true)
    }
}
