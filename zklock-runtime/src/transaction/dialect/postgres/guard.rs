//! Makes the server refuse a body's own COMMIT (G12).
//!
//! PostgreSQL runs the query of a cursor `WITH HOLD` when its transaction commits. The query of the *guard cursor*
//! fails, so the transaction can commit only after zklock has closed that cursor. The cursor precedes the guard
//! savepoint, because a rollback to a savepoint closes all later cursors.
//!
//! The body runs inside that savepoint. Otherwise a failed statement would release the advisory locks and undo the
//! time limits.
//!
//! The query first turns `exit_on_error` on, so its failure also ends the connection. A body that ignored the
//! refusal would otherwise commit its later statements one by one. Unlike `pg_terminate_backend`, that setting
//! needs no privilege, keeps the message, and does not look like a shutdown to Pgpool-II.
//!
//! The cursor keeps a snapshot, which holds VACUUM back, and for which a standby cancels an idle transaction. A call
//! that may only read therefore gets no cursor, and a read-only transaction closes its cursor before the body runs.
//! The savepoint alone still reveals a COMMIT afterwards. `tests/servers/postgres/snapshots.rs` tests this.
//!
//! The guard cannot stop a COMMIT that follows `CLOSE ALL`. Nor can it stop the writes that follow a body's ROLLBACK,
//! or a COMMIT that has failed before the cursor's query. The check before COMMIT reports all of these.
//! `tests/servers/postgres/own_commit.rs` tests the guard.

use std::sync::atomic::Ordering;

use sqlx::{AssertSqlSafe, PgConnection, Row as _, raw_sql};

use super::{Identity, ServerInfo, once, sync::out_of_sync};
use crate::transaction::driver::{Limits, records::PendingResult};

/// The statements that precede the body.
pub(super) const SET: &str = "DECLARE zklock_guard CURSOR WITH HOLD FOR SELECT set_config('exit_on_error', 'on', true), \
    current_setting('zklock has refused a COMMIT in the body of a transactional call'); SAVEPOINT zklock_guard";

/// Decides whether a new transaction gets the cursor. Returns the statements that must follow BEGIN, unless they
/// follow the call of zklock's function.
pub(super) fn prepare(identity: &Identity, limits: Limits) -> Option<&'static str> {
    let has_cursor = limits.calls_function || !limits.may_only_read;
    identity.has_cursor.store(has_cursor, Ordering::Relaxed);

    (!limits.calls_function).then_some(if has_cursor { SET } else { "SAVEPOINT zklock_guard" })
}

/// Closes the cursor if the transaction has turned out to be read-only, as every transaction on a standby is. A
/// rollback to the guard savepoint does not open the cursor again.
pub(super) async fn close_if_read_only(
    connection: &mut PgConnection,
    identity: &Identity,
) -> sqlx::Result<()> {
    let is_read_only = identity.facts.lock().is_read_only;
    if is_read_only && identity.has_cursor.swap(false, Ordering::Relaxed) {
        raw_sql("CLOSE zklock_guard").execute(connection).await?;
    }
    Ok(())
}

/// Checks that the transaction is still open, allows its COMMIT, and then stores `pending_result`.
pub(super) async fn release(
    connection: &mut PgConnection,
    identity: &Identity,
    pending_result: Option<&PendingResult>,
) -> sqlx::Result<sqlx::Result<()>> {
    // A result is stored under the role that claimed its key, and the lookup of a lost COMMIT needs the id that the
    // `shortcut` has not read. Reading both here saves round trips, but costs the server more than SHOW does.
    let lacks_id = identity.origin.lock().as_ref().is_some_and(ServerInfo::lacks_id);
    let (query, columns) = if pending_result.is_some() || lacks_id {
        (
            "SELECT current_setting('synchronous_commit') AS synchronous_commit, current_setting('role'), txid_current()",
            3,
        )
    } else {
        ("SHOW synchronous_commit", 1)
    };
    let close = if identity.has_cursor.load(Ordering::Relaxed) { "CLOSE zklock_guard; " } else { "" };
    let text = format!("RELEASE SAVEPOINT zklock_guard; {close}{query}");
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?;

    // After an unfinished COPY in the body, sqlx's replies lag one request behind. No earlier statement of zklock
    // returns this column, and looking for it is cheaper than `run_checked`.
    let [row] = &rows[..] else { return Err(out_of_sync()) };
    if row.len() != columns || row.try_column("synchronous_commit").is_err() {
        return Err(out_of_sync());
    }
    let setting: &str = row.try_get(0)?;
    identity.facts.lock().may_wait_for_replicas = !matches!(setting, "local" | "off");
    if lacks_id && let Some(origin) = &mut *identity.origin.lock() {
        origin.xid = Some(row.try_get(2)?);
    }

    let Some(PendingResult { once, table, answer }) = pending_result else { return Ok(Ok(())) };
    Ok(once::store_as_claimed(connection, row.try_get(1)?, table, once, answer).await)
}
