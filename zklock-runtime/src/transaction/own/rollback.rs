//! Rolls back a call's own transaction, and verifies that its writes were undone.
//!
//! zklock's ROLLBACK alone proves nothing, because the body may have committed earlier. Only these
//! facts prove that all writes were undone:
//!
//! - The transaction had not begun (`Phase::Idle` and `Phase::Busy`).
//! - The guard savepoint, which zklock set right after BEGIN, still existed after the body had ended,
//!   and zklock's COMMIT was refused or never sent (`Phase::Certain`). On MySQL, the server must also
//!   report no surviving writes.
//! - An abort found the transaction still open, and saw it rolled back (`Driver::is_undone`).

use std::{sync::Arc, time::Duration};

use super::{
    abort::Running,
    lost_commit,
    savepoint::{SavepointState, probe_savepoint_with_retries},
    transaction::{OwnTransaction, Phase},
};
use crate::{
    boxed::boxed,
    hold::Hold,
    transaction::driver::{CommitOutcome, Conflict, Database, GUARD, unwind},
};

/// How long a rollback waits for a running statement, before the statement or the transaction is
/// aborted from another connection.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(100);
/// How long a rollback waits after the running statement was cancelled. The server may need time to
/// undo the statement.
pub(crate) const TIMEOUT_AFTER_CANCEL: Duration = Duration::from_millis(500);
/// How long a rollback waits on SQLite, where another connection cannot end the transaction.
const TIMEOUT_IN_PROCESS: Duration = Duration::from_secs(5);

/// Replaces [`TIMEOUT`] for a call under `hold` that must learn whether a conflict has ended its transaction.
/// An interrupted rollback loses that fact, so this limit allows for a slow server. It still leaves the lock
/// time to end normally.
pub(crate) fn limit_for_conflicts<DB: Database>(hold: &Arc<Hold>) -> Duration {
    const LONGEST: Duration = Duration::from_secs(1);
    if !DB::ENDS_ON_CONFLICT || hold.check().is_err() {
        return TIMEOUT;
    }
    hold.remaining().map_or(LONGEST, |left| (left / 4).clamp(TIMEOUT, LONGEST))
}

/// Rolls back in a spawned task, so that dropping the caller does not cancel the rollback. Returns
/// whether all of the transaction's writes are known to be undone.
pub(crate) async fn roll_back<DB: Database>(session: Box<OwnTransaction<DB>>) -> bool {
    let handle = session.handle.clone();
    // A join error means that the runtime has shut down. The session's `Drop` has then aborted the
    // transaction.
    handle.spawn(boxed(session.roll_back(true))).await.unwrap_or(false)
}

/// Rolls back a transaction whose body has not run. Dropping the caller does not cancel the
/// rollback.
pub(crate) async fn clean_up<DB: Database>(session: Box<OwnTransaction<DB>>) {
    let handle = session.handle.clone();
    let _ = handle.spawn(boxed(session.roll_back(false))).await;
}

/// Starts a rollback without waiting for it.
pub(crate) fn roll_back_in_background<DB: Database>(session: Box<OwnTransaction<DB>>) {
    let handle = session.handle.clone();
    // Nothing needs to wait for the task, because `session` keeps the lock from being released
    // until the rollback has finished.
    drop(handle.spawn(boxed(session.roll_back(false))));
}

impl<DB: Database> OwnTransaction<DB> {
    /// Rolls back, and returns whether all of the transaction's writes are known to be undone. Pass
    /// `verify = false` to skip the extra queries if the result is not needed.
    pub(super) async fn roll_back(mut self: Box<Self>, verify: bool) -> bool {
        match self.phase {
            Phase::Idle => {
                self.conclude();
                drop(self.connection.take());
                return true;
            }
            Phase::Busy if !DB::IN_PROCESS => {
                // Nothing was written, so closing the connection is enough. The server releases any
                // database locks when it notices the disconnect.
                self.cut();
                self.conclude();
                return true;
            }
            Phase::Busy | Phase::Open | Phase::Certain => {}
        }
        if self.phase == Phase::Open && !self.is_counted() {
            self.running.mark_partial();
        }
        DB::interrupt(&self.running.identity);
        let time_limit = if DB::IN_PROCESS {
            TIMEOUT_IN_PROCESS
        } else if verify && self.has_retry {
            limit_for_conflicts::<DB>(self.hold())
        } else {
            TIMEOUT
        };
        let mut undone = self.undo(time_limit, verify).await;
        if matches!(undone, Undone::Late) && verify && !DB::IN_PROCESS {
            // The rollback timed out because a statement is still running. Cancel only that
            // statement, and try again. Killing the connection is the last resort, because zklock
            // needs it to check whether the user's function has committed anything.
            self.running.cancel().await;
            undone = self.undo(TIMEOUT_AFTER_CANCEL, verify).await;
        }
        if matches!(undone, Undone::Done) {
            let is_certain = self.phase == Phase::Certain;
            if !is_certain {
                // The connection works but did not confirm that all writes were undone, so the body
                // may have committed some.
                self.running.mark_partial();
            }
            // The body may have failed because a failover has left this connection on a standby.
            if self.conclude() && !DB::is_read_only(&self.running.identity) {
                self.give_back().await;
            } else {
                self.cut();
            }
            return is_certain;
        }
        let stopped = self.running.stop();
        self.cut();
        let has_ended = stopped.await.is_ok();
        let is_undone = self.phase == Phase::Certain || DB::is_undone(&self.running.identity);
        if verify && !is_undone && self.claim.is_some() {
            // A call with an idempotency key may be repeated, unless the database shows a sign of a
            // partial commit. The lookup records such a sign in `running`.
            lost_commit::query_outcome(&self.running).await;
        }
        // If the abort failed, dropping `self` starts a background task that keeps retrying it.
        if has_ended {
            if matches!(undone, Undone::Failed) {
                self.running.mark_severed();
            }
            self.conclude();
        }
        is_undone
    }

    /// Rolls back on the transaction's own connection. With `verify`, it also sets the phase to
    /// `Certain` if the original transaction was still open and all its writes were undone.
    async fn undo(&mut self, time_limit: Duration, verify: bool) -> Undone {
        let Some(connection) = self.connection.as_deref_mut() else { return Undone::Failed };
        let (phase, running) = (&mut self.phase, &self.running);
        // On MySQL, a rollback does not undo writes to non-transactional tables. The server reports
        // such writes only in a warning. Read the warnings after the rollback, even if the
        // transaction has passed the check before COMMIT (`Phase::Certain`).
        let needs_warning_check = verify && *phase == Phase::Certain && !DB::UNDOES_ALL;
        let undo = async {
            DB::clear_interrupt(connection).await?;
            if verify && *phase == Phase::Open {
                DB::settle(connection).await?;
                if unwind::<DB>(connection, 1) {
                    match probe_savepoint_with_retries::<DB>(connection, GUARD).await {
                        SavepointState::Intact if DB::has_undone_all(connection).await? => {
                            *phase = Phase::Certain;
                        }
                        SavepointState::Gone if running.conflict().is_none() => {
                            running.set_conflict(conflict(connection, running).await);
                        }
                        _ => {}
                    }
                }
            }
            if needs_warning_check {
                *phase = Phase::Open;
            }
            DB::roll_back(connection).await?;
            if needs_warning_check && DB::has_undone_all(connection).await? {
                *phase = Phase::Certain;
            }
            Ok::<_, sqlx::Error>(())
        };
        match tokio::time::timeout(time_limit, undo).await {
            Ok(Ok(())) => Undone::Done,
            Ok(Err(_)) => Undone::Failed,
            Err(_) => Undone::Late,
        }
    }
}

/// Returns why the transaction was rolled back, or `None` if the body may have committed it instead.
async fn conflict<DB: Database>(connection: &mut DB::Connection, running: &Running<DB>) -> Option<Conflict> {
    let row = running.rows().next()?;
    let conflict = DB::last_conflict(connection).await.ok()??;
    let stored = DB::read_row(connection, &row.table, &row.key).await.ok()??;
    (row.commit_outcome(&stored) == CommitOutcome::NotCommitted).then_some(conflict)
}

/// The result of a rollback on the transaction's own connection.
enum Undone {
    /// No transaction is open any more.
    Done,
    Failed,
    Late,
}
