//! Limits the wait for a locked fence row on MariaDB and MySQL.
//!
//! The limit applies to the whole statement. `innodb_lock_wait_timeout` counts only whole seconds, and
//! with `innodb_rollback_on_timeout` it would roll back the caller's transaction.

use std::{future::poll_fn, time::Duration};

use sqlx::{AssertSqlSafe, Either, MySql, MySqlConnection, MySqlPool, Row as _, raw_sql};

use super::{
    Hex, Identity,
    new_rows::{self, IS_PLACEHOLDER},
};
use crate::{
    error::code::my,
    transaction::{
        fence::{Row, list::ROWS_PER_MESSAGE},
        row_wait::{Creation, RowLocks},
    },
};

/// The prefix of this module's SELECTs. The check for stale reads uses the prefix to distinguish them
/// from the body's SELECTs.
pub(super) const MARKER: &str = "/* zklock */ ";

impl RowLocks for MySql {
    const CHECK_KEEPS_LOCKS: bool = true;
    const LOCKS_GAPS: bool = true;
    const USUAL_WAIT: Option<Duration> = Some(Duration::from_secs(50));

    async fn are_free(
        connection: &mut MySqlConnection,
        rows: &[&Row],
        limit: Duration,
    ) -> sqlx::Result<bool> {
        lock_all(connection, rows, Some(limit), Missing::Skip).await
    }

    async fn create_ahead(
        connection: &mut MySqlConnection,
        pool: &MySqlPool,
        rows: Vec<Row>,
        remaining: Option<Duration>,
    ) -> sqlx::Result<Creation> {
        new_rows::create_ahead(connection, pool, rows, remaining).await
    }

    async fn lock_or_create(
        connection: &mut MySqlConnection,
        rows: &[&Row],
        limit: Option<Duration>,
    ) -> sqlx::Result<bool> {
        lock_all(connection, rows, limit, Missing::Insert).await
    }

    async fn lock_timeout(connection: &mut MySqlConnection) -> sqlx::Result<Duration> {
        let read = format!("{MARKER}SELECT CAST(@@innodb_lock_wait_timeout AS UNSIGNED)");
        let reply = raw_sql(AssertSqlSafe(read)).fetch_one(connection).await?;
        let limit = Duration::from_secs(sqlx::Row::try_get(&reply, 0)?);
        Ok(if Some(limit) == Self::USUAL_WAIT { Duration::MAX } else { limit })
    }

    fn is_wait_over(error: &sqlx::Error) -> bool {
        matches!(my::number(error), Some(my::STATEMENT_TIMEOUT | my::MAX_EXECUTION_TIME_EXCEEDED))
    }
}

/// What [`lock_all`] does about a row that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Skip,
    Insert,
}

/// The longest wait of the second attempt at a row.
const CONFIRMATION: Duration = Duration::from_millis(20);

/// Locks `rows` in their order. Returns `false` if another transaction keeps one locked beyond `limit`.
async fn lock_all(
    connection: &mut MySqlConnection,
    mut rows: &[&Row],
    limit: Option<Duration>,
    missing: Missing,
) -> sqlx::Result<bool> {
    // A slow disk can also exceed the limit, so a shorter second attempt must confirm that a row is locked.
    let mut is_confirming = false;
    while !rows.is_empty() {
        let (count, limit) = if is_confirming {
            (1, limit.map(|limit| CONFIRMATION.min(limit / 2)))
        } else {
            (rows.len().min(ROWS_PER_MESSAGE), limit)
        };
        let locked = lock_some(connection, &rows[..count], limit, missing).await?;
        if is_confirming && locked == 0 {
            return Ok(false);
        }
        is_confirming = locked < count;
        rows = &rows[locked..];
    }
    Ok(true)
}

/// Sends one message, and returns how many of `rows` it has locked before a wait exceeded `limit`.
async fn lock_some(
    connection: &mut MySqlConnection,
    rows: &[&Row],
    limit: Option<Duration>,
    missing: Missing,
) -> sqlx::Result<usize> {
    let statements = rows.iter().flat_map(|row| {
        let insert = (missing == Missing::Insert).then(|| insert(row, limit));
        insert.into_iter().chain([lock(row, limit, IS_PLACEHOLDER)])
    });
    let text = statements.collect::<Vec<_>>().join("; ");
    let per_row = 1 + usize::from(missing == Missing::Insert);
    let (mut finished, mut placeholders) = (0, Vec::new());
    let mut replies = raw_sql(AssertSqlSafe(text)).fetch_many(&mut *connection);
    while let Some(reply) = poll_fn(|context| replies.as_mut().poll_next(context)).await {
        match reply {
            Ok(Either::Left(_)) => finished += 1,
            Ok(Either::Right(row)) if row.try_get_unchecked(0)? => {
                placeholders.extend(rows.get(finished / per_row).copied());
            }
            Ok(Either::Right(_)) => {}
            Err(error) if limit.is_some() && MySql::is_wait_over(&error) => break,
            Err(error) => return Err(error),
        }
    }
    drop(replies);
    if missing == Missing::Insert {
        new_rows::start_at_floor(connection, &placeholders).await?;
    }
    Ok(finished / per_row)
}

/// Returns the statement that inserts `row` if it is missing. MySQL cannot limit an INSERT, so there the
/// statement does nothing if it has a `limit`. It has no [`MARKER`], because it is not a read.
fn insert(row: &Row, limit: Option<Duration>) -> String {
    let insert = new_rows::placeholder(row);
    match limit {
        Some(limit) => format!("/*M! {} {insert} */ /*!50708 DO 0 */", mariadb_limit(limit)),
        None => insert,
    }
}

/// Returns the text to put before the UPDATE of `row`, so that it obeys the transaction's
/// `Limits::row_wait`. MySQL can limit only a SELECT.
pub(super) fn before_update(identity: Option<&Identity>, row: &Row) -> String {
    let limit = identity.and_then(|identity| *identity.row_wait.lock());
    limit.map(|limit| format!("{}; ", lock(row, Some(limit), "1 INTO @zklock_row"))).unwrap_or_default()
}

/// Returns a locking read of `row`, which selects `output`.
fn lock(row: &Row, limit: Option<Duration>, output: &str) -> String {
    let select = limit.map_or("SELECT".to_owned(), |limit| {
        let millis = limit.max(SHORTEST_LIMIT).as_millis();
        format!("/*M! {} */ SELECT /*+ MAX_EXECUTION_TIME({millis}) */", mariadb_limit(limit))
    });
    let key = Hex(row.key.as_bytes());
    format!("{MARKER}{select} {output} FROM zklock_fence WHERE path = {key} LIMIT 1 FOR UPDATE")
}

fn mariadb_limit(limit: Duration) -> String {
    format!("SET STATEMENT max_statement_time = {:.3} FOR", limit.max(SHORTEST_LIMIT).as_secs_f64())
}

/// The shortest time limit that is sent to the server, for which zero would mean no limit.
const SHORTEST_LIMIT: Duration = Duration::from_millis(1);
