//! The databases and pools of the payments on SQLite.

use std::{
    fs, process,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use zklock::sqlx::{
    self, Pool,
    sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions},
};
use zklock_fixtures::Outcome;

/// Returns the URL of a new database file.
#[allow(clippy::unused_async, reason = "as on the other databases")]
pub(crate) async fn create() -> Outcome<String> {
    static FILES: AtomicUsize = AtomicUsize::new(0);
    let name = format!("once-{}-{}.db", process::id(), FILES.fetch_add(1, Ordering::Relaxed));
    let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    for suffix in ["", "-wal", "-shm", "-locks", "-locks-wal", "-locks-shm"] {
        // An earlier test run with the same process id may have left these files.
        let _ = fs::remove_file(format!("{}{suffix}", file.display()));
    }
    Ok(format!("sqlite://{}", file.display()))
}

pub(crate) async fn pool(url: &str, size: u32) -> Outcome<Pool<sqlx::Sqlite>> {
    let options: SqliteConnectOptions = url.parse()?;
    let options = options.create_if_missing(true).journal_mode(SqliteJournalMode::Wal);
    let options = options.busy_timeout(Duration::from_secs(30));
    Ok(SqlitePoolOptions::new().max_connections(size).connect_with(options).await?)
}
