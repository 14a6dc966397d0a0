//! Handles a conflict for which the database has rolled back a whole transaction, as `InnoDB` does.
//!
//! The only sign of such a conflict is the connection's last error, and later statements would commit one by
//! one. A call that finds its savepoint gone therefore begins a read-only transaction in place of the lost
//! one. That transaction rejects further writes, and records the conflict for the enclosing calls (G12).
//!
//! If the application has begun the transaction, its COMMIT would end the read-only one and report success. A joined
//! call looks like a savepoint, so callers go on after its error. Such a call therefore makes the next statement
//! fail. No state of the server fails COMMIT without also failing ROLLBACK, so `until_commit` does not do that: it
//! stands for `SELECT .. FOR UPDATE`, after whose deadlock the caller's rollback succeeds.

use std::sync::Arc;

use uuid::Uuid;

use crate::{
    hold::Hold,
    transaction::{
        driver::{CommitOutcome, Conflict, Database},
        fence_row::Row,
        own::savepoint::{SavepointState, probe_savepoint_with_retries},
    },
};

/// What the application's own transaction can do after a conflict in a call has ended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterConflict {
    /// Its next statement fails, whether that is COMMIT or ROLLBACK.
    Fail,
    /// It can be ended without an error.
    End,
}

/// Puts back an `error` that an earlier call has left for the application's COMMIT, and that the first statement
/// of a later call has received instead. Returns whether it was such an error.
pub(crate) async fn keep_failing<DB: Database>(connection: &mut DB::Connection, error: &sqlx::Error) -> bool {
    let is_for_commit = DB::ENDS_ON_CONFLICT && (DB::is_conflict(error) || DB::is_no_savepoint(error, ""));
    if is_for_commit {
        // Each dropped savepoint may have left an error of its own, which would take the place of the reply.
        while DB::fail_next_statement(connection, DB::is_conflict(error))
            .await
            .is_err_and(|error| DB::is_no_savepoint(&error, ""))
        {}
    }
    is_for_commit
}

/// Probes `savepoint` with a rollback, and replaces the transaction if a conflict has ended it. After a failed body,
/// call this before any statement that would overwrite the body's last error.
pub(crate) async fn roll_back_or_replace<DB: Database>(connection: &mut DB::Connection, savepoint: &str) {
    if probe_savepoint_with_retries::<DB>(connection, savepoint).await == SavepointState::Gone
        && let Ok(Some(conflict)) = DB::last_conflict(connection).await
    {
        // After an error, the rollback that follows finds no conflict, and the outcome is unknown.
        let _ = DB::replace_transaction(connection, conflict, None).await;
    }
}

/// Replaces the transaction of a joined call after a conflict has removed the call's `savepoint`. Returns that
/// conflict if the row in `fence_table` proves that the body had not committed before.
///
/// sqlx is going to roll back to `savepoint`, so the replacement gets a savepoint of that name. Without one, the
/// caller's next statement fails. That is intended if a write may have survived, because that statement may be COMMIT.
pub(crate) async fn replace_lost_transaction<DB: Database>(
    connection: &mut DB::Connection,
    savepoint: &str,
    hold: &Arc<Hold>,
    fence_table: Option<Arc<str>>,
    after_conflict: AfterConflict,
) -> Option<Conflict> {
    let conflict = DB::last_conflict(connection).await.ok()??;
    let is_fenced = fence_table.is_some();
    if let Some(table) = fence_table
        && !is_fence_undone::<DB>(connection, hold, table).await
    {
        return None;
    }

    if conflict.is_confirmed() {
        DB::replace_transaction(connection, conflict, Some(savepoint)).await.ok()?;
        if after_conflict == AfterConflict::Fail {
            DB::fail_next_statement(connection, true).await.ok()?;
        }
    }
    is_fenced.then_some(conflict)
}

/// Returns whether the fence row lacks the token that a joined call under `hold` has written to it. The body
/// has then not committed the transaction by itself. The rollback may also have removed a new row.
async fn is_fence_undone<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    table: Arc<str>,
) -> bool {
    let Some(first) = hold.parts().first() else { return false };
    let row = Row::new(first, Uuid::new_v4(), table);
    let stored = DB::read_row(connection, &row.table, &row.key).await;
    stored.is_ok_and(|stored| {
        stored.is_none_or(|stored| row.commit_outcome(&stored) == CommitOutcome::NotCommitted)
    })
}

/// Rolls back to `savepoint` for a call with `until_commit` and `once`. Returns `true` if a
/// conflict has already rolled back the whole transaction, which this function does not replace.
#[cfg(feature = "mysql")]
pub(crate) async fn roll_back_and_detect(
    connection: &mut sqlx::MySqlConnection,
    savepoint: &str,
    hold: &Arc<Hold>,
) -> bool {
    use sqlx::MySql;

    use crate::transaction::{driver::Driver, pool::tables::TABLE};

    probe_savepoint_with_retries::<MySql>(connection, savepoint).await == SavepointState::Gone
        && matches!(MySql::last_conflict(connection).await, Ok(Some(conflict)) if conflict.is_confirmed())
        && is_fence_undone::<MySql>(connection, hold, TABLE.into()).await
}
