//! Provides databases to the tests of the examples. The released module of this name cannot be
//! used, because it includes the whole `once` suite.

use zklock::sqlx::{
    SqlitePool,
    sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions},
};
use zklock_fixtures::{Outcome, SOON};

/// Returns the URL of a new database.
pub(crate) async fn create() -> Outcome<String> {
    let file = format!("{}/released-{}.db", env!("CARGO_TARGET_TMPDIR"), uuid::Uuid::new_v4());
    Ok(format!("sqlite://{file}"))
}

pub(crate) async fn pool(url: &str, size: u32) -> Outcome<SqlitePool> {
    let options = url.parse::<SqliteConnectOptions>()?.create_if_missing(true);
    let options = options.journal_mode(SqliteJournalMode::Wal).busy_timeout(SOON);
    Ok(SqlitePoolOptions::new().max_connections(size).connect_with(options).await?)
}
