//! Creates the fence rows of a joined call without locking anything that other paths need.
//!
//! At REPEATABLE READ, a locking read of a missing row locks the gap around it until the transaction
//! ends. That blocks every new path in the gap, and two transactions that then insert there deadlock.
//! The rollback of an insert leaves such a lock to the transactions that waited for the row.
//!
//! A joined call therefore commits its new rows on a second connection, as a call with its own
//! transaction does before BEGIN. If that is impossible, the call inserts a [`placeholder`] in its
//! caller's transaction before it reads the row.

use std::{collections::HashSet, fmt::Write, sync::Arc, time::Duration};

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, MySqlPool, Row as _, raw_sql};

use super::{
    Hex, LOCATION,
    fence::{insert_row, is_store_gone},
    has_no_table,
    message::{NO_SNAPSHOT_CHECK, replies, reply},
    settings::locks_gaps,
    snapshot::MARKER,
};
use crate::{
    error::code::my,
    transaction::{
        fence::{CLOSED, FenceTable, Row, list::ROWS_PER_MESSAGE, row_wait::Creation, unused},
        pool::second_connection::{self, IfPoolIsFull},
    },
};

/// Commits the missing `rows` on a second connection from `pool`, if that pool leads to the database of
/// `connection`. The statement on `connection` reads no table, so it takes no snapshot.
pub(super) async fn create_ahead(
    connection: &mut MySqlConnection,
    pool: &MySqlPool,
    rows: Vec<Row>,
    has_floor: bool,
    remaining: Option<Duration>,
) -> sqlx::Result<Creation> {
    let (location, locks_gaps) = read_settings(connection).await?;
    // A transaction that locks no gaps can insert its rows without blocking another path. It must not insert
    // the floor row, for which every other new path would wait.
    let is_needed = locks_gaps || !has_floor;
    let if_full = if is_needed { IfPoolIsFull::Connect } else { IfPoolIsFull::GiveUp };
    let job = Arc::new((location, rows));
    let created = second_connection::run(pool, if_full, remaining, move |second| {
        let job = job.clone();
        Box::pin(async move { commit_missing(second, &job.0, &job.1).await })
    });
    Ok(created.await.unwrap_or(Creation::Failed))
}

/// Removes those of `rows` that a second connection finds missing, if the transaction on `connection` locks gaps.
pub(super) async fn without_gaps(
    connection: &mut MySqlConnection,
    pool: &MySqlPool,
    rows: Vec<Row>,
    remaining: Option<Duration>,
) -> sqlx::Result<Vec<Row>> {
    let (location, true) = read_settings(connection).await? else { return Ok(rows) };
    let job = Arc::new((location, rows.clone()));
    let existing = second_connection::run(pool, IfPoolIsFull::Connect, remaining, move |second| {
        let job = job.clone();
        Box::pin(async move { existing_rows(second, &job.0, &job.1).await })
    });
    Ok(existing.await.unwrap_or(rows))
}

async fn existing_rows(
    connection: &mut MySqlConnection,
    location: &[u8],
    rows: &[Row],
) -> sqlx::Result<Vec<Row>> {
    let mut existing = Vec::new();
    for some in rows.chunks(ROWS_PER_MESSAGE) {
        let keys = some.iter().map(|row| &row.key).collect();
        let found = match existing_keys(connection, location, keys).await {
            Err(error) if has_no_table(&error) => reply(connection, COMMIT.to_owned()).await.map(|_| None)?,
            found => found?,
        };
        let Some(found) = found else { return Ok(rows.to_vec()) };
        existing.extend(some.iter().filter(|row| found.contains(row.key.as_bytes())).cloned());
    }
    Ok(existing)
}

/// Returns the connection's [`LOCATION`], and whether its transaction locks gaps.
pub(super) async fn read_settings(connection: &mut MySqlConnection) -> sqlx::Result<(Vec<u8>, bool)> {
    let read = |variable| {
        raw_sql(AssertSqlSafe(format!("SELECT /* zklock */ {LOCATION}, {} LIMIT 1", locks_gaps(variable))))
    };
    // MariaDB 11.1 has deprecated the first name, and older versions lack the second.
    let settings = match read("tx_isolation").fetch_all(&mut *connection).await {
        Err(error) if my::number(&error) == Some(my::UNKNOWN_VARIABLE) => {
            read("transaction_isolation").fetch_all(connection).await?
        }
        settings => settings?,
    };
    let settings = settings.first().ok_or(sqlx::Error::RowNotFound)?;
    Ok((settings.try_get_unchecked(0)?, settings.try_get_unchecked(1)?))
}

async fn commit_missing(
    connection: &mut MySqlConnection,
    location: &[u8],
    rows: &[Row],
) -> sqlx::Result<Creation> {
    for rows in rows.chunks(ROWS_PER_MESSAGE) {
        let Row { table, floor, ensemble, server_table, .. } = &rows[0];
        let keys = rows.iter().map(|row| &row.key).chain([floor]);
        let Some(found) = existing_keys(connection, location, keys.collect()).await? else {
            return Ok(Creation::Impossible);
        };
        let missing: Vec<_> = rows.iter().filter(|row| !found.contains(row.key.as_bytes())).collect();
        if missing.is_empty() {
            continue;
        }
        if is_store_gone(connection, server_table.as_deref(), ensemble).await? {
            return Err(store_is_gone());
        }
        if !found.contains(floor.as_bytes()) {
            MySql::create_floor(connection, table, floor, ensemble).await?;
        }
        // A new row starts with the token of the store's floor row. A holder whose token is not
        // higher must leave no row behind. After the locks have moved to another store, that row
        // would shut out the new store's holders.
        let insert =
            |row: &&Row| insert_row(row, unused::WRITER, &format!("floor.token < {}", Hex(&row.token)));
        let inserts: Vec<_> =
            missing.iter().map(|row| format!("{NO_SNAPSHOT_CHECK}{}", insert(row))).collect();
        let text = format!("START TRANSACTION; {}; {COMMIT}", inserts.join("; "));
        let inserted: u64 = replies(connection, text).await?.iter().map(|reply| reply.matched).sum();
        if inserted != missing.len() as u64 {
            return Ok(Creation::Failed);
        }
    }
    Ok(Creation::Done)
}

/// Ends a transaction, whatever the session's `completion_type` is.
pub(super) const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";

/// Returns those of `keys` that have a row, or `None` if the connection is not at `location`. The result
/// includes uncommitted rows, because an INSERT would wait for their transactions.
async fn existing_keys(
    connection: &mut MySqlConnection,
    location: &[u8],
    keys: Vec<&String>,
) -> sqlx::Result<Option<HashSet<Vec<u8>>>> {
    let keys: Vec<_> = keys.iter().map(|key| Hex(key.as_bytes()).to_string()).collect();
    // The first COMMIT ends the implicit transaction of a connection with `autocommit = 0`.
    let text = format!(
        "{COMMIT}; SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; START TRANSACTION; SELECT {LOCATION} LIMIT 1; \
         SELECT path FROM zklock_fence FORCE INDEX (PRIMARY) WHERE path IN ({}) LIMIT {}; {COMMIT}",
        keys.join(", "),
        keys.len(),
    );
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    let mut values = rows.iter().map(|row| row.try_get_unchecked::<Vec<u8>, _>(0));
    if values.next().transpose()?.as_deref() != Some(location) {
        return Ok(None);
    }
    values.collect::<sqlx::Result<_>>().map(Some)
}

/// Returns the statement that locks the fence row, or inserts a placeholder if the row is missing. It locks
/// no gap, and leaves an existing row unchanged, so the snapshot still shows that row's old version.
///
/// A placeholder rejects every token until [`start_at_floor`] has replaced it. Copying the floor
/// row's token in this statement would lock the floor row in every call, and the cleanup of old rows
/// could never raise that token.
pub(super) fn placeholder(row: &Row) -> String {
    format!(
        "INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) VALUES ({}, {}, {}, '', 'new') \
         ON DUPLICATE KEY UPDATE updated_at = updated_at",
        Hex(row.key.as_bytes()),
        Hex(&row.ensemble),
        Hex(&CLOSED),
    )
}

/// The condition that a fence row is a [`placeholder`].
pub(super) const IS_PLACEHOLDER: &str = "attempt = '' AND writer = 'new'";

/// Gives the token of the floor row to the placeholders `rows`.
pub(super) async fn start_at_floor(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<()> {
    for rows in rows.chunk_by(|one, next| one.floor == next.floor) {
        let token = lock_floor(connection, rows[0]).await?;
        let mut text = String::from("DO 0");
        for row in rows {
            // Writing to a `String` cannot fail.
            let _ = write!(
                text,
                "; UPDATE zklock_fence SET token = {}, writer = '' WHERE path = {}",
                Hex(&token),
                Hex(row.key.as_bytes())
            );
        }
        raw_sql(AssertSqlSafe(text)).execute(&mut *connection).await?;
    }
    Ok(())
}

/// Returns the latest token of the floor row of `row`, and creates a missing floor row.
async fn lock_floor(connection: &mut MySqlConnection, row: &Row) -> sqlx::Result<Vec<u8>> {
    let Row { table, floor, ensemble, server_table, .. } = row;
    let read = format!(
        "{MARKER}{NO_SNAPSHOT_CHECK}SELECT token FROM zklock_fence WHERE path = {} LIMIT 1 LOCK IN SHARE MODE",
        Hex(floor.as_bytes())
    );
    let mut found = reply(connection, read.clone()).await?.rows;
    if found.is_empty() {
        if is_store_gone(connection, server_table.as_deref(), ensemble).await? {
            return Err(store_is_gone());
        }
        MySql::create_floor(connection, table, floor, ensemble).await?;
        found = reply(connection, read).await?.rows;
    }
    found.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
}

fn store_is_gone() -> sqlx::Error {
    sqlx::Error::Io(std::io::Error::other(
        "the lock tables were emptied or replaced after the lock was granted",
    ))
}
