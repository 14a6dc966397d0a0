//! Reports a body that read from a snapshot older than its lock.

use std::sync::Arc;

use crate::{
    error::Error,
    hold::Hold,
    transaction::{
        driver::{Database, ReadCounters},
        limits,
        own::commit::not_committed,
    },
};

/// Returns an error if the transaction has read from a snapshot that is older than the lock `hold`.
/// `since` has the connection's read counters from the moment when the snapshot was found to be
/// outdated.
pub(crate) async fn stale_read_error<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    since: ReadCounters,
) -> Option<Error> {
    tokio::select! {
        biased;
        has_read = DB::has_read(connection, since) => match has_read {
            Ok(has_read) => has_read.then(|| not_committed(hold, STALE_READ)),
            Err(error) => Some(not_committed(hold, error)),
        },
        reason = limits::over(hold) => Some(hold.error(reason)),
    }
}

pub(super) const STALE_READ: &str = "the body read from a snapshot that is older than its lock, so the data may be \
    stale. The outer transaction took the snapshot with an earlier read, which can be zklock's own check in \
    an earlier nested call, and another holder of the lock has committed since. Run the outer transaction \
    again if its error is retryable. To avoid this, lock all paths in one list, \
    or run the outer transaction at READ COMMITTED (`transactional(isolation = \"read committed\")`, or \
    `SET TRANSACTION ISOLATION LEVEL READ COMMITTED` before your own BEGIN)";
