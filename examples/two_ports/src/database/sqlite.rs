use std::str::FromStr;

use zklock::sqlx::{
    self,
    error::DatabaseError,
    sqlite::{SqliteConnectOptions, SqliteJournalMode},
};

pub(crate) type Db = sqlx::Sqlite;
pub(crate) type Connection = sqlx::SqliteConnection;
pub(crate) type Pool = sqlx::SqlitePool;

#[path = "../orders.rs"]
pub(crate) mod orders;

/// Enables the write-ahead log, which lets readers proceed while a transaction is writing.
pub(crate) fn options(url: &str) -> Result<SqliteConnectOptions, sqlx::Error> {
    Ok(SqliteConnectOptions::from_str(url)?.create_if_missing(true).journal_mode(SqliteJournalMode::Wal))
}

/// Returns whether `error` is `SQLITE_BUSY`, which means that another connection has locked the file.
pub(crate) fn is_busy(error: &sqlx::Error) -> bool {
    error.as_database_error().and_then(DatabaseError::code).is_some_and(|code| code == "5")
}
