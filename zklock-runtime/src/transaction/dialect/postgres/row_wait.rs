//! Limits the wait for a locked fence row on PostgreSQL, with `lock_timeout`.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use sqlx::{AssertSqlSafe, Connection as _, PgConnection, PgPool, Postgres, Row as _, raw_sql};

use super::{
    Identity,
    fence::{Bytes, Text},
    join,
    schemas::IS_SPLIT,
};
use crate::transaction::{
    driver::{
        Driver as _,
        fence_table::FenceTable as _,
        row_locks::{Locked, RowLocks, Visibility, Waiter, Writers},
    },
    fence_row::Row,
    limits::ROW_CHECK_WAIT,
    pool::{
        second_connection::{self, IfPoolIsFull},
        state::PoolState,
    },
};

impl RowLocks for Postgres {
    const CHECK_KEEPS_LOCKS: bool = false;
    const ISOLATION_LEVEL: &'static str = "upper(current_setting('transaction_isolation'))";
    const USUAL_WAIT: Option<Duration> = None;

    async fn await_writers(
        connection: &mut PgConnection,
        rows: &[&Row],
        limit: Duration,
        waiter: Waiter,
    ) -> sqlx::Result<Writers> {
        Ok(match wait(connection, rows, limit, waiter).await? {
            RowState::Free | RowState::Created | RowState::Changed => Writers::Ended,
            RowState::Locked => Writers::Open,
            RowState::Forbidden => Writers::Hidden,
        })
    }

    /// The server compiles the two blocks of [`wait`] for each call, which takes about a millisecond.
    async fn exist_without_writers(connection: &mut PgConnection, rows: &[Row]) -> sqlx::Result<bool> {
        let Some(first) = rows.first() else { return Ok(true) };
        let keys: Vec<_> = rows.iter().map(|row| Text(&row.key).to_string()).collect();

        // The statements form one transaction, whose row locks need not reach the disk.
        let text = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL synchronous_commit = off; \
             SELECT FROM {} WHERE path = ANY (ARRAY[{}]) FOR SHARE SKIP LOCKED",
            first.table,
            keys.join(", "),
        );
        let free = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
        Ok(free.len() == rows.len())
    }

    /// The server refuses a write to a row that has changed since the snapshot, which is all that a fenced call
    /// needs. For the other calls, this provokes the same refusal without a write.
    async fn compare_snapshot(connection: &mut PgConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
        // A longer wait is useless, because the snapshot would not include the commit of an open writer either.
        let state = wait(connection, rows, ROW_CHECK_WAIT, Waiter::Reader).await?;
        Ok(if state == RowState::Free { Visibility::Current } else { Visibility::Outdated })
    }

    /// At SERIALIZABLE, both a search for a missing row and its insert would conflict with other calls.
    async fn rows_to_check(
        connection: &mut PgConnection,
        identity: &Identity,
        pool: &PgPool,
        state: &PoolState,
        rows: Vec<Row>,
        remaining: Option<Duration>,
        _: bool,
    ) -> sqlx::Result<Vec<Row>> {
        if !identity.is_serializable.load(Ordering::Relaxed) || rows.iter().all(|row| state.knows_row(row)) {
            return Ok(rows);
        }
        let Some(table) = Postgres::location(connection, &rows[0].table).await? else { return Ok(rows) };

        let job = Arc::new((table, rows.clone()));
        let existing = second_connection::run(pool, IfPoolIsFull::Connect, remaining, move |second| {
            let job = job.clone();
            Box::pin(async move { existing_rows(second, &job.0, &job.1).await })
        });
        Ok(state.second_connections.try_briefly(remaining, existing).await.unwrap_or(rows))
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

    async fn lock_rows(
        connection: &mut PgConnection,
        _: Option<&Identity>,
        rows: &[&Row],
        limit: Duration,
        may_advance: bool,
    ) -> sqlx::Result<Locked> {
        if may_advance && join::advance_if_free(connection, rows[0]).await? {
            return Ok(Locked::Advanced(Visibility::Current));
        }

        Ok(match wait_or_create(connection, rows, limit, Waiter::Writer, may_advance).await? {
            RowState::Created => Locked::Advanced(Visibility::Current),
            state => Locked::from_reply(state != RowState::Locked),
        })
    }

    async fn lock_timeout(connection: &mut PgConnection) -> sqlx::Result<Duration> {
        let read =
            raw_sql("SELECT date_part('epoch', nullif(current_setting('lock_timeout'), '0')::interval)");
        let seconds: Option<f64> = read.fetch_one(connection).await?.try_get(0)?;
        Ok(seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).unwrap_or(Duration::MAX))
    }
}

/// Returns those of `rows` that exist. Returns them all if `connection` does not lead to `table`, or if an open
/// transaction may have inserted one.
async fn existing_rows(connection: &mut PgConnection, table: &[u8], rows: &[Row]) -> sqlx::Result<Vec<Row>> {
    if Postgres::location(connection, &rows[0].table).await?.as_deref() != Some(table)
        || wait(connection, &Vec::from_iter(rows), Duration::ZERO, Waiter::Reader).await? != RowState::Free
    {
        return Ok(rows.to_vec());
    }

    let mut existing = Vec::new();
    for row in rows {
        if Postgres::read_row(connection, &row.table, &row.key).await?.is_some() {
            existing.push(row.clone());
        }
    }
    Ok(existing)
}

/// The result of [`wait`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowState {
    Free,
    /// The only row was missing, and now has the holder's token.
    Created,
    Locked,
    /// A row has been committed since the transaction's snapshot.
    Changed,
    /// The connection lacks the right to check the rows.
    Forbidden,
}

/// Waits for up to `limit` for each transaction that has written one of `rows`.
pub(super) async fn wait(
    connection: &mut PgConnection,
    rows: &[&Row],
    limit: Duration,
    waiter: Waiter,
) -> sqlx::Result<RowState> {
    wait_or_create(connection, rows, limit, waiter, false).await
}

/// Does the same as [`wait`]. With `may_create`, `rows` is a single row of the holder, which is created if it is missing
/// and needs none of the further steps of `join::advance`.
async fn wait_or_create(
    connection: &mut PgConnection,
    rows: &[&Row],
    limit: Duration,
    waiter: Waiter,
    may_create: bool,
) -> sqlx::Result<RowState> {
    // If this message is a transaction of its own, that transaction keeps no change, and need not wait for the disk.
    const NO_FLUSH: &str =
        ", CASE WHEN now() = statement_timestamp() THEN set_config('synchronous_commit', 'off', true) END";

    let Some(first) = rows.first() else { return Ok(RowState::Free) };
    let keys: Vec<_> = rows.iter().map(|row| Text(&row.key).to_string()).collect();
    let is_reader = waiter == Waiter::Reader;

    // In a transaction of its own, a reader's check needs no snapshot, whatever the pool's default is.
    let level = if is_reader && !connection.is_in_transaction() {
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; "
    } else {
        ""
    };
    let skip = if is_reader { concat!(include_str!("skip_missing_rows.sql"), "; ") } else { "" };
    let new_row = if may_create { new_row(first) } else { "'{}'".to_owned() };

    let text = format!(
        "{level}SELECT set_config('zklock.fence_table', {}, true), set_config('zklock.row_wait', '{}', true), \
         set_config('zklock.fence_keys', ARRAY[{}]::text, true) IS NULL, \
         set_config('zklock.new_row', {new_row}, true) IS NULL{}; \
         {skip}{}; SELECT current_setting('zklock.row_state')",
        Text(&first.table),
        millis(limit),
        keys.join(", "),
        if connection.is_in_transaction() { "" } else { NO_FLUSH },
        include_str!("row_wait.sql"),
    );

    let replies = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    Ok(match replies.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)? {
        "free" => RowState::Free,
        "created" => RowState::Created,
        "changed" => RowState::Changed,
        "forbidden" => RowState::Forbidden,
        _ => RowState::Locked,
    })
}

/// Returns an expression for the argument `new_row` of `row_wait.sql`.
fn new_row(row: &Row) -> String {
    let values =
        [&row.ensemble[..], &row.token, &row.attempt, &row.writer].map(|value| Bytes(value).to_string());
    format!(
        "CASE WHEN current_setting('transaction_isolation') = 'read committed' AND NOT {IS_SPLIT} \
         THEN ARRAY[{}]::text ELSE '{{}}' END",
        values.join(", ")
    )
}

/// Returns `limit` as a value for `lock_timeout`, where zero would mean no limit.
pub(super) fn millis(limit: Duration) -> i32 {
    i32::try_from(limit.as_millis()).unwrap_or(i32::MAX).max(1)
}
