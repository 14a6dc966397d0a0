//! Finds out whether a connection has failed because an operator broke its transaction lock.
//!
//! Breaking a transaction lock closes the holder's connection, and the server does not tell the
//! holder why. The operator's side therefore stores a note that names the transaction before it
//! closes the connection. The holder looks for that note only after its connection has failed, and
//! only if the server has just confirmed the end of the transaction. Healthy calls send nothing
//! extra, and an outage does not delay the error any further.

use std::{sync::Arc, time::Duration};

use super::{lost_commit, running::Running};
use crate::{
    error::{Error, LostReason},
    path::LockPath,
    store::admin::AdminStore,
    transaction::driver::{CommitOutcome, Database},
};

/// The time limit for finding the note. After that, the call reports a connection failure.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `Error::Lost` if the transaction `running` has ended because an operator broke its lock.
///
/// `error` is zklock's error for the call. It is `None` if the call would return the body's own
/// error, which is usually the driver's error for the closed connection. Only the errors of a
/// transaction that zklock did not commit are replaced, and the new error promises no more about the
/// writes than the old one.
pub(crate) async fn break_error<DB: Database>(
    running: Arc<Running<DB>>,
    path: &LockPath,
    admin: Option<Arc<dyn AdminStore>>,
    error: Option<Error>,
) -> Option<Error> {
    let is_uncommitted =
        matches!(error, None | Some(Error::NotCommitted { .. } | Error::TransactionEnded { .. }));
    if !is_uncommitted || !was_broken(&running, admin).await {
        return None;
    }

    let rolled_back = match error {
        Some(error) => error.is_rolled_back(),
        // On MySQL, the transaction may have ended silently just before the break, and writes to
        // non-transactional tables survive. Without the connection, neither case can be ruled out.
        None if DB::ENDS_SILENTLY => false,
        None => match lost_commit::resolve(&running).await {
            // The body sent a COMMIT of its own just before the break.
            Some(CommitOutcome::Committed) => return None,
            outcome => outcome == Some(CommitOutcome::NotCommitted),
        },
    };
    Some(Error::lost(path.clone(), LostReason::NodeGone).with_rolled_back(rolled_back))
}

async fn was_broken<DB: Database>(running: &Running<DB>, admin: Option<Arc<dyn AdminStore>>) -> bool {
    let Some(row) = running.row.as_ref() else { return false };
    if !running.may_have_been_broken() {
        return false;
    }

    let Some(admin) = admin else { return false };
    tokio::time::timeout(LOOKUP_TIMEOUT, admin.has_break_note(row.writer, row.attempt)).await == Ok(true)
}
