//! Limits the wait for a locked fence row on PostgreSQL, with `lock_timeout`.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Postgres, Row as _, raw_sql};

use super::{fence::Text, join};
use crate::{
    error::code::pg,
    transaction::fence::{Row, row_wait::RowLocks},
};

impl RowLocks for Postgres {
    const CHECK_KEEPS_LOCKS: bool = false;
    const USUAL_WAIT: Option<Duration> = None;

    async fn are_free(connection: &mut PgConnection, rows: &[&Row], limit: Duration) -> sqlx::Result<bool> {
        Ok(wait(connection, rows, limit).await? != RowState::Locked)
    }

    async fn await_writers(
        connection: &mut PgConnection,
        rows: &[&Row],
        limit: Duration,
    ) -> sqlx::Result<bool> {
        loop {
            match wait(connection, rows, limit).await? {
                // The check has skipped the later rows. Outside a transaction, the next one gets a new snapshot.
                RowState::Changed if !connection.is_in_transaction() => {}
                state => return Ok(state != RowState::Locked),
            }
        }
    }

    async fn may_deadlock(connection: &mut PgConnection, savepoint: &str) -> sqlx::Result<bool> {
        // The rollback releases the table lock of a failed attempt, which would look like a written row.
        let text = format!(
            "ROLLBACK TO SAVEPOINT {savepoint}; {}; SELECT current_setting('zklock.may_deadlock')::bool",
            include_str!("may_deadlock.sql")
        );
        let replies = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
        replies.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
    }

    async fn advance_if_free(connection: &mut PgConnection, row: &Row) -> sqlx::Result<bool> {
        join::advance_if_free(connection, row).await
    }

    async fn lock_timeout(connection: &mut PgConnection) -> sqlx::Result<Duration> {
        let read =
            raw_sql("SELECT date_part('epoch', nullif(current_setting('lock_timeout'), '0')::interval)");
        let seconds: Option<f64> = read.fetch_one(connection).await?.try_get(0)?;
        Ok(seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).unwrap_or(Duration::MAX))
    }

    fn is_wait_over(error: &sqlx::Error) -> bool {
        pg::is(error, &[pg::LOCK_NOT_AVAILABLE])
    }
}

/// The result of [`wait`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowState {
    Free,
    Locked,
    /// A row has been committed since the transaction's snapshot.
    Changed,
}

/// Waits for up to `limit` for each transaction that has written one of `rows`.
pub(super) async fn wait(
    connection: &mut PgConnection,
    rows: &[&Row],
    limit: Duration,
) -> sqlx::Result<RowState> {
    // If this message is a transaction of its own, that transaction keeps no change, and need not wait for the disk.
    const NO_FLUSH: &str =
        ", CASE WHEN now() = statement_timestamp() THEN set_config('synchronous_commit', 'off', true) END";
    let Some(first) = rows.first() else { return Ok(RowState::Free) };
    let keys: Vec<_> = rows.iter().map(|row| Text(&row.key).to_string()).collect();
    let text = format!(
        "SELECT set_config('zklock.fence_table', {}, true), set_config('zklock.row_wait', '{}', true), \
         set_config('zklock.fence_keys', ARRAY[{}]::text, true) IS NULL{}; \
         {}; SELECT current_setting('zklock.row_state')",
        Text(&first.table),
        millis(limit),
        keys.join(", "),
        if connection.is_in_transaction() { "" } else { NO_FLUSH },
        include_str!("row_wait.sql"),
    );
    let replies = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    Ok(match replies.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)? {
        "free" => RowState::Free,
        "changed" => RowState::Changed,
        _ => RowState::Locked,
    })
}

/// Returns `limit` as a value for `lock_timeout`, where zero would mean no limit.
pub(super) fn millis(limit: Duration) -> i32 {
    i32::try_from(limit.as_millis()).unwrap_or(i32::MAX).max(1)
}
