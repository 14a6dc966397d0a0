//! Stores and finds the notes that tell a holder that its transaction lock was broken.
//!
//! A note names a holder by the id that it has written to the `attempt` column of its fence row. The
//! `writer` column cannot serve, because a nested call on the same path replaces that id.

use sqlx::{AssertSqlSafe, MySqlConnection, Row, raw_sql};
use uuid::Uuid;

use super::{
    connection::run,
    statements::{Hex, begin},
};
use crate::store::sql::admin::{BREAK_NOTE, BREAK_NOTE_SECONDS};

/// Returns the id of the last holder that has written the fence row of `path`, even if its
/// transaction is still open.
pub(super) async fn attempt(connection: &mut MySqlConnection, path: &str) -> sqlx::Result<Option<Uuid>> {
    let text = format!(
        "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; SELECT attempt FROM zklock_fence WHERE path = {}",
        Hex(path.as_bytes())
    );
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    Ok(rows.first().and_then(|row| Uuid::from_slice(row.try_get(0).ok()?).ok()))
}

pub(super) async fn write(connection: &mut MySqlConnection, attempt: Uuid) -> sqlx::Result<()> {
    let text = format!(
        "{}INSERT INTO zklock_permits VALUES ({}, UNIX_TIMESTAMP()) ON DUPLICATE KEY UPDATE permits = permits; ",
        begin(),
        name(attempt)
    );
    run(connection, text).await.map(drop)
}

pub(super) async fn withdraw(connection: &mut MySqlConnection, attempt: Uuid) -> sqlx::Result<()> {
    let text = format!("{}DELETE FROM zklock_permits WHERE path = {}; ", begin(), name(attempt));
    run(connection, text).await.map(drop)
}

pub(super) async fn exists(connection: &mut MySqlConnection, attempt: Uuid) -> sqlx::Result<bool> {
    let text = format!("{}SELECT 1 FROM zklock_permits WHERE path = {}; ", begin(), name(attempt));
    Ok(!run(connection, text).await?.is_empty())
}

/// Deletes the notes that are too old to be needed. Errors are ignored, because the table and the
/// privilege are optional.
pub(super) async fn remove_old(connection: &mut MySqlConnection) {
    let text = format!(
        "{}DELETE FROM zklock_permits WHERE path LIKE '{BREAK_NOTE}%' \
         AND permits < UNIX_TIMESTAMP() - {BREAK_NOTE_SECONDS}; ",
        begin()
    );
    let _ = run(connection, text).await;
}

/// Returns the primary key of the note for the holder with the id `attempt`, as an SQL literal.
fn name(attempt: Uuid) -> String {
    format!("'{BREAK_NOTE}{}'", attempt.simple())
}
