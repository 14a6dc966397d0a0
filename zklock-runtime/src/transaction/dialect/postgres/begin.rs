//! Sends BEGIN, with the settings that must precede a transaction's first statement.

use std::{fmt::Write, sync::atomic::Ordering};

use sqlx::{AssertSqlSafe, PgConnection, Postgres, SqlSafeStr as _, postgres::PgTransactionManager};
use sqlx_core::transaction::TransactionManager as _;

use super::{Identity, function, guard, limits::PendingLimits, schemas, shortcut};
use crate::{
    error::code::{is_dead_connection, pg},
    transaction::{driver::Limits, fence_row::Row, own::transaction_lock::Attempt, spec::Isolation},
};

/// Makes the server end a running statement soon after its client has gone.
///
/// Without this setting, the server notices a closed connection only when it next uses the socket:
/// <https://www.postgresql.org/docs/15/runtime-config-connection.html#GUC-CLIENT-CONNECTION-CHECK-INTERVAL>.
pub(super) const CHECK_CLIENT: &str = "; SET LOCAL client_connection_check_interval = 50";

/// How the call of zklock's function relates to BEGIN.
#[derive(Debug, Default)]
pub(super) enum FirstStep {
    /// The call needs a message of its own.
    #[default]
    Separate,
    /// The same holds, but the result shows whether later transactions can take the `shortcut`.
    Instructive,
    /// The call was sent with BEGIN, and had this outcome.
    Done(sqlx::Result<()>),
    /// The call was sent with BEGIN, and has left its result for the claim of the `once` key to read.
    Unread,
}

/// Implements `Driver::begin`.
pub(super) async fn run(
    connection: &mut PgConnection,
    identity: &Identity,
    limits: Limits,
    row: Option<&Row>,
) -> sqlx::Result<()> {
    let guard = prepare(connection, identity, limits);

    // If the locks are in this database, most calls take them in the function, and must read their token.
    let row = row.filter(|row| {
        limits.calls_function
            && limits.isolation.is_none()
            && identity.pool_state.lock_tables.server_table(row.ensemble).is_none()
    });
    *identity.first_step.lock() = if row.is_some() { FirstStep::Instructive } else { FirstStep::Separate };
    if let Some(row) = row
        && take_shortcut(connection, identity, limits, row).await?
    {
        return Ok(());
    }

    send_with_fallback(connection, identity, limits, guard).await
}

/// Sends BEGIN and the call of zklock's function that takes the locks of `attempt` in one message.
///
/// sqlx discards the rows of that message, so this saves a round trip only if another statement follows anyway, and
/// can return the function's result. The claim of a `once` key is such a statement.
pub(super) async fn run_with_call(
    connection: &mut PgConnection,
    limits: Limits,
    attempt: &Attempt<'_, Postgres>,
) -> sqlx::Result<()> {
    let Attempt { identity, targets, .. } = attempt;
    prepare(connection, identity, limits);

    let call =
        function::message(identity, &identity.limits.lock(), &targets[0].row, Some(attempt), None, true);
    let first_step = match send_with_fallback(connection, identity, limits, Some(&call)).await {
        Ok(()) => FirstStep::Unread,
        // sqlx has queued a ROLLBACK. The caller handles an error of the function, and expects an open transaction.
        Err(error @ sqlx::Error::Database(_)) if !is_dead_connection(&error) => {
            send(connection, identity, limits, false, None).await?;
            FirstStep::Done(Err(error))
        }
        Err(error) => return Err(error),
    };
    *identity.first_step.lock() = first_step;
    Ok(())
}

/// Resets `identity` for a new transaction, and returns the statements of [`guard::prepare`].
fn prepare(connection: &PgConnection, identity: &Identity, limits: Limits) -> Option<&'static str> {
    let is_serializable = limits.isolation.map_or_else(
        || identity.pool_state.postgres.default_may_be_serializable(),
        |isolation| isolation == Isolation::Serializable,
    );
    identity.by_index.store(limits.fenced && is_serializable, Ordering::Relaxed);
    identity.limits_row_wait.store(limits.row_wait.is_some(), Ordering::Relaxed);
    *identity.origin.lock() = None;
    *identity.limits.lock() = PendingLimits::new(limits, connection);
    guard::prepare(identity, limits)
}

/// Does the same as [`send`], and tries again without [`CHECK_CLIENT`] if the server refuses that setting.
async fn send_with_fallback(
    connection: &mut PgConnection,
    identity: &Identity,
    limits: Limits,
    then: Option<&str>,
) -> sqlx::Result<()> {
    let checked = can_check_client(identity);
    match send(connection, identity, limits, checked, then).await {
        Err(error) if checked && pg::is(&error, &[pg::INVALID_PARAMETER_VALUE]) => {
            identity.pool_state.postgres.refuses_client_check.store(true, Ordering::Relaxed);
            send(connection, identity, limits, false, then).await
        }
        outcome => outcome,
    }
}

/// Tries to begin the transaction and to advance `row` in one message. If this returns `false`, the caller must
/// send BEGIN again.
async fn take_shortcut(
    connection: &mut PgConnection,
    identity: &Identity,
    limits: Limits,
    row: &Row,
) -> sqlx::Result<bool> {
    let hint = &identity.pool_state.postgres.shortcut;
    let Some(usual) = hint.usual() else { return Ok(false) };

    let call = function::call_text(identity, &identity.limits.lock(), row, None, None);
    let then = format!("{}; {}", usual.assertion(&format!("{call} AS result")), guard::SET);
    let checked = can_check_client(identity);
    let error = match send(connection, identity, limits, checked, Some(&then)).await {
        Ok(()) => {
            identity.set_level("read committed");
            *identity.origin.lock() = Some(usual.origin);
            *identity.first_step.lock() = FirstStep::Done(Ok(()));
            return Ok(true);
        }
        Err(error @ sqlx::Error::Database(_)) if !is_dead_connection(&error) => error,
        Err(error) => return Err(error),
    };

    // After a failover, the new server may refuse a setting of BEGIN. Any other error, such as the end of the wait
    // for the row, is the function's own, and its caller expects an open transaction.
    if shortcut::is_miss(&error) || pg::is(&error, &[pg::INVALID_PARAMETER_VALUE]) {
        hint.pause();
    } else {
        *identity.first_step.lock() = FirstStep::Done(Err(error));
    }
    Ok(false)
}

pub(super) fn can_check_client(identity: &Identity) -> bool {
    !identity.pool_state.postgres.refuses_client_check.load(Ordering::Relaxed)
}

/// Sends BEGIN, followed by the statements `then`. If one of them fails, sqlx queues a ROLLBACK for the next message.
async fn send(
    connection: &mut PgConnection,
    identity: &Identity,
    limits: Limits,
    checked: bool,
    then: Option<&str>,
) -> sqlx::Result<()> {
    let mut text = String::with_capacity(160);
    text.push_str("BEGIN");
    // Writing to a `String` cannot fail.
    if let Some(isolation) = limits.isolation {
        let _ = write!(text, " ISOLATION LEVEL {}", isolation.sql());
    }

    if identity.by_index.load(Ordering::Relaxed) && !limits.calls_function {
        text.push_str("; SET LOCAL enable_seqscan = off");
    }
    if checked {
        text.push_str(CHECK_CLIENT);
    }
    if !limits.fenced {
        let _ = write!(text, "; SELECT pg_advisory_xact_lock({})", identity.key);
    }

    let mut text = schemas::with_locks_first(text, identity);
    if let Some(then) = then {
        let _ = write!(text, "; {then}");
    }

    PgTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
}
