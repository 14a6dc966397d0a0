//! Looks up the outcome of a COMMIT whose reply was lost.
//!
//! On PostgreSQL, the lookup needs a server clock that does not jump forward during the call, and deferred triggers that
//! leave `synchronous_commit` alone.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};

use super::running::Running;
use crate::{
    observe::{SharedSpan, log},
    transaction::{
        driver::{CommitOutcome, Database},
        fence_row::{Row, Stored},
    },
};

/// How long one lookup waits for the transaction to end by itself.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// How many fence rows a lookup reads at most, because each read needs a connection. The rows are spread over a longer
/// list, so that the next holder of a range of paths does not overwrite all of them.
const MAX_ROWS: usize = 16;

/// Finds out whether a COMMIT whose reply was lost took effect. Returns `None` if it is not even
/// certain that the transaction has ended.
pub(crate) async fn resolve<DB: Database>(running: &Arc<Running<DB>>) -> Option<CommitOutcome> {
    let outcome = query_outcome(running).await;
    if outcome.is_some() {
        return outcome;
    }
    // The transaction may still be open, if the server has not noticed that its client is gone.
    // Abort it and look again. The abort does not undo a COMMIT that is already executing.
    running.stop().await.ok()?;
    // The first lookup may also have waited for the next holder of the first path, so start with the
    // last path now.
    let mut rows = fence_rows(running);
    rows.reverse();
    Some(query_rows(running, rows).await.unwrap_or(CommitOutcome::Unknown))
}

/// Looks up the outcome once.
pub(crate) async fn query_outcome<DB: Database>(running: &Arc<Running<DB>>) -> Option<CommitOutcome> {
    query_rows(running, fence_rows(running)).await
}

fn fence_rows<DB: Database>(running: &Running<DB>) -> Vec<Row> {
    let step = running.rows().count().div_ceil(MAX_ROWS).max(1);
    running.rows().step_by(step).cloned().collect()
}

/// Reads `rows` until one of them shows the outcome. The next holder of a path overwrites its fence
/// row, but the transaction wrote all rows together, so any other row is proof too.
///
/// The queries run on zklock's background thread, because the caller's runtime may be shutting down.
async fn query_rows<DB: Database>(running: &Arc<Running<DB>>, rows: Vec<Row>) -> Option<CommitOutcome> {
    rows.first()?;

    let task_running = running.clone();
    let task = running.background().handle().spawn(SharedSpan::current().boxed(async move {
        let options = task_running.options();
        let deadline = Instant::now() + task_running.patience().with_login(QUERY_TIMEOUT);

        let mut outcome = None;
        for row in &rows {
            match timeout_at(deadline, DB::resolve(&options, &task_running.identity, row)).await {
                Ok(Ok(proven @ Some(CommitOutcome::Committed | CommitOutcome::NotCommitted))) => {
                    return proven;
                }
                Ok(Ok(ended @ Some(CommitOutcome::Unknown | CommitOutcome::MaybePartial))) => outcome = ended,
                Ok(Ok(None)) | Err(_) => break,
                Ok(Err(error)) => {
                    log!(warn: key = row.key, %error, "a transaction was \
                        interrupted, and zklock could not look up whether it was committed; the error of the \
                        call says whether a retry is safe");
                    break;
                }
            }
        }
        outcome
    }));

    let outcome = task.await.ok().flatten();
    if matches!(outcome, Some(CommitOutcome::Committed | CommitOutcome::MaybePartial)) {
        // `mark_partial` forbids repeating the call, which matters only if the call fails. In that
        // case, a commit can only have come from the body.
        running.mark_partial();
    }
    outcome
}

impl Row {
    /// Decides whether a transaction committed, by checking whether its write to the fence row is
    /// still there. `self` has the values that the transaction wrote. `stored` is the same row as
    /// read from the database after the transaction ended.
    pub(crate) fn commit_outcome(&self, stored: &Stored) -> CommitOutcome {
        if stored.writer == self.writer {
            // No other transaction has this random id, and only a commit makes it visible.
            CommitOutcome::Committed
        } else if stored.ensemble == self.ensemble && stored.token[..] < self.token[..] {
            // Our transaction advanced the row, but the row now has a lower token. Later writers and
            // the cleanup of old rows never lower a token, so the transaction was rolled back.
            CommitOutcome::NotCommitted
        } else {
            // The row no longer shows the outcome. It was overwritten by a later transaction, of
            // either this holder or a newer one, or it was transferred to another lock store.
            CommitOutcome::Unknown
        }
    }
}
