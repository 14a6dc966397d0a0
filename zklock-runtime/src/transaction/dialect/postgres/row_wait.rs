//! Limits the wait for a locked fence row on PostgreSQL, with `lock_timeout`.

use std::time::Duration;

use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, raw_sql};

use super::{fence::Text, join};
use crate::{
    error::code::pg,
    transaction::{fence::Row, row_wait::RowLocks},
};

impl RowLocks for Postgres {
    const CHECK_KEEPS_LOCKS: bool = false;
    const USUAL_WAIT: Option<Duration> = None;

    async fn are_free(connection: &mut PgConnection, rows: &[&Row], limit: Duration) -> sqlx::Result<bool> {
        let Some(first) = rows.first() else { return Ok(true) };
        let keys: Vec<_> = rows.iter().map(|row| Text(&row.key).to_string()).collect();
        let text = format!(
            "SELECT set_config('zklock.fence_table', {}, true), set_config('zklock.row_wait', '{}', true), \
             set_config('zklock.fence_keys', ARRAY[{}]::text, true) IS NULL; \
             {}; SELECT current_setting('zklock.are_free')::bool",
            Text(&first.table),
            millis(limit),
            keys.join(", "),
            include_str!("row_wait.sql"),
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

/// Returns `limit` as a value for `lock_timeout`, where zero would mean no limit.
pub(super) fn millis(limit: Duration) -> i32 {
    i32::try_from(limit.as_millis()).unwrap_or(i32::MAX).max(1)
}
