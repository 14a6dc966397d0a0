//! Limits the wait for a locked fence row on MariaDB and MySQL.
//!
//! The limit applies to the whole statement. `innodb_lock_wait_timeout` counts only whole seconds, and
//! with `innodb_rollback_on_timeout` it would roll back the caller's transaction.

use std::time::Duration;

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, raw_sql};

use super::{Hex, Identity};
use crate::{
    error::code::my,
    transaction::{
        fence::{Row, list::ROWS_PER_MESSAGE},
        row_wait::{RowLocks, RowWait},
    },
};

/// The start of this module's reads, by which the check for stale reads tells them from the body's.
pub(super) const MARKER: &str = "/* zklock */ ";

impl RowLocks for MySql {
    const CHECK_KEEPS_LOCKS: bool = true;
    const USUAL_WAIT: Option<Duration> = Some(Duration::from_secs(50));

    async fn are_free(
        connection: &mut MySqlConnection,
        rows: &[&Row],
        limit: Duration,
    ) -> sqlx::Result<bool> {
        for rows in rows.chunks(ROWS_PER_MESSAGE) {
            // A slow disk can also exceed the limit, so a second read must confirm the result.
            if !lock_all(connection, rows, limit).await?
                && !lock_all(connection, rows, RowWait::AGAIN.limit).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_wait_over(error: &sqlx::Error) -> bool {
        matches!(my::number(error), Some(my::STATEMENT_TIMEOUT | my::MAX_EXECUTION_TIME_EXCEEDED))
    }
}

async fn lock_all(connection: &mut MySqlConnection, rows: &[&Row], limit: Duration) -> sqlx::Result<bool> {
    let reads: Vec<_> = rows.iter().map(|row| lock(row, limit)).collect();
    match raw_sql(AssertSqlSafe(reads.join("; "))).execute(connection).await {
        Err(error) if MySql::is_wait_over(&error) => Ok(false),
        locked => locked.map(|_| true),
    }
}

/// Returns the text to put before the UPDATE of `row`, so that it obeys the transaction's
/// `Limits::row_wait`. MySQL can limit only a SELECT.
pub(super) fn before_update(identity: Option<&Identity>, row: &Row) -> String {
    let limit = identity.and_then(|identity| *identity.row_wait.lock());
    limit.map(|limit| format!("{}; ", lock(row, limit))).unwrap_or_default()
}

fn lock(row: &Row, limit: Duration) -> String {
    // Zero would mean no limit.
    let limit = limit.max(Duration::from_millis(1));
    format!(
        "{MARKER}/*M! SET STATEMENT max_statement_time = {:.3} FOR */ SELECT /*+ MAX_EXECUTION_TIME({}) */ 1 \
         INTO @zklock_row FROM zklock_fence WHERE path = {} FOR UPDATE",
        limit.as_secs_f64(),
        limit.as_millis(),
        Hex(row.key.as_bytes())
    )
}
