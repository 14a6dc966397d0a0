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
//!
//! On Galera, a conflict can answer any statement, even a SAVEPOINT. No step may therefore drop the error of its
//! statement. It must either fail its call, or put the error back with [`keep_failing`].

use std::sync::Arc;

use uuid::Uuid;

use crate::{
    boxed::boxed,
    hold::Hold,
    transaction::{
        driver::{CommitOutcome, Conflict, Database, EarlyEnd},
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

/// The evidence that a step requires before it accepts that no write has survived a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The server lists the conflict without its warning about non-transactional tables.
    NoWarning,
    /// In addition, the role can see no non-transactional table.
    ///
    /// Galera omits the warning if the conflict answers a prepared statement, such as the one that binds the result of
    /// `once`. In MariaDB 10.11, `do_command` raises that conflict after the statement, in a new list of conditions.
    /// `g12_a_conflict_in_an_inner_call_does_not_repeat_a_surviving_write` in `tests/unwell/cases/galera.rs`
    /// tests this.
    OnlyTransactionalTables,
}

impl Evidence {
    /// Returns `conflict` if this evidence confirms it, and otherwise [`Conflict::Unconfirmed`].
    ///
    /// Before a search for tables, this function replaces the transaction as for an unconfirmed conflict. Later writes
    /// are then refused even if that search finds a table, fails or takes too long.
    pub(super) async fn confirm<DB: Database>(
        self,
        connection: &mut DB::Connection,
        conflict: Conflict,
    ) -> Conflict {
        if self == Self::NoWarning || !conflict.is_confirmed() {
            return conflict;
        }

        let _ = DB::replace_transaction(connection, Conflict::Unconfirmed, None).await;
        match DB::has_nontransactional_tables(connection).await {
            Ok(false) => conflict,
            Ok(true) | Err(_) => Conflict::Unconfirmed,
        }
    }
}

/// Makes the next statement fail with `error` too, if that error says that the transaction has ended. It is either a
/// new conflict, or an error that an earlier call has left for the application's COMMIT.
pub(crate) async fn keep_failing<DB: Database>(connection: &mut DB::Connection, error: &sqlx::Error) {
    let is_conflict = refuse_writes::<DB>(connection, error).await;
    if is_conflict || DB::ENDS_ON_CONFLICT && DB::is_no_savepoint(error, "") {
        // Each dropped savepoint may have left an error of its own, which would take the place of the reply.
        while DB::fail_next_statement(connection, is_conflict)
            .await
            .is_err_and(|error| DB::is_no_savepoint(&error, ""))
        {}
    }
}

/// Returns whether `error`, the connection's latest, is a conflict that has ended the transaction. If so, this
/// function replaces that transaction.
pub(crate) async fn refuse_writes<DB: Database>(
    connection: &mut DB::Connection,
    error: &sqlx::Error,
) -> bool {
    let is_conflict = DB::ENDS_ON_CONFLICT && DB::is_conflict(error);
    if is_conflict {
        boxed(roll_back_or_replace::<DB>(connection, NO_SAVEPOINT)).await;
    }
    is_conflict
}

/// The name of a savepoint that is never set, so that a probe undoes nothing.
const NO_SAVEPOINT: &str = "zklock_none";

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

/// Replaces the transaction of a joined call after a conflict has removed the call's `savepoint`. The row in
/// `fence_table` shows whether the body had committed before.
///
/// sqlx is going to roll back to `savepoint`, so the replacement gets a savepoint of that name. Without one, the
/// caller's next statement fails. That is intended if a write may have survived, because that statement may be COMMIT.
pub(crate) async fn replace_lost_transaction<DB: Database>(
    connection: &mut DB::Connection,
    savepoint: &str,
    hold: &Arc<Hold>,
    fence_table: Option<Arc<str>>,
    after_conflict: AfterConflict,
    evidence: Evidence,
) -> Option<EarlyEnd> {
    let Some(conflict) = DB::last_conflict(connection).await.ok()? else {
        return is_fence_undone::<DB>(connection, hold, fence_table?).await.then_some(EarlyEnd::RolledBack);
    };
    let conflict = evidence.confirm::<DB>(connection, conflict).await;

    let is_fenced = fence_table.is_some();
    if let Some(table) = fence_table
        && !is_fence_undone::<DB>(connection, hold, table).await
    {
        return Some(EarlyEnd::after(conflict, CommitOutcome::Unknown));
    }

    if conflict.is_confirmed() {
        DB::replace_transaction(connection, conflict, Some(savepoint)).await.ok()?;
        if after_conflict == AfterConflict::Fail {
            DB::fail_next_statement(connection, true).await.ok()?;
        }
    }
    Some(EarlyEnd::after(
        conflict,
        if is_fenced { CommitOutcome::NotCommitted } else { CommitOutcome::Unknown },
    ))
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

/// Rolls back to `savepoint` for a call with `until_commit` and `once`. Returns `true` if a conflict in the body has
/// already rolled back the whole transaction, which this function does not replace. Fails with a conflict that the
/// body has not seen.
#[cfg(feature = "mysql")]
pub(crate) async fn roll_back_and_detect(
    connection: &mut sqlx::MySqlConnection,
    savepoint: &str,
    hold: &Arc<Hold>,
) -> sqlx::Result<bool> {
    use sqlx::MySql;

    use crate::transaction::{driver::Driver, pool::tables::TABLE};

    let state = match MySql::probe(connection, savepoint).await {
        Ok(()) => SavepointState::Intact,
        Err(error) if MySql::is_conflict(&error) => return Err(error),
        Err(error) if MySql::is_no_savepoint(&error, savepoint) => SavepointState::Gone,
        Err(_) => probe_savepoint_with_retries::<MySql>(connection, savepoint).await,
    };

    Ok(state == SavepointState::Gone
        && matches!(MySql::last_conflict(connection).await, Ok(Some(conflict)) if conflict.is_confirmed())
        && is_fence_undone::<MySql>(connection, hold, TABLE.into()).await)
}

/// Replaces the transaction after a conflict has answered a statement of a call with `until_commit` and `once`.
/// Returns whether the conflict has the required `evidence`, and the fence row of `hold` shows that the body had not
/// committed before.
///
/// The transaction is replaced even if the server's list of conditions does not confirm the conflict. On Galera, that
/// list can still contain a warning or an error of the previous statement. In MariaDB 10.11, `do_command` raises the
/// conflict of an idle transaction before it starts a new statement.
/// `g12_a_call_does_not_hide_a_conflict_from_the_application` in `tests/unwell/cases/galera.rs` tests this.
#[cfg(feature = "mysql")]
pub(crate) async fn replace_and_confirm(
    connection: &mut sqlx::MySqlConnection,
    hold: &Arc<Hold>,
    evidence: Evidence,
) -> bool {
    use sqlx::MySql;

    use crate::transaction::{driver::Driver, pool::tables::TABLE};

    if probe_savepoint_with_retries::<MySql>(connection, NO_SAVEPOINT).await != SavepointState::Gone {
        return false;
    }
    let Ok(conflict) = MySql::last_conflict(connection).await else { return false };
    let conflict = evidence.confirm::<MySql>(connection, conflict.unwrap_or(Conflict::Unconfirmed)).await;

    let _ = MySql::replace_transaction(connection, conflict, None).await;
    conflict.is_confirmed() && is_fence_undone::<MySql>(connection, hold, TABLE.into()).await
}
