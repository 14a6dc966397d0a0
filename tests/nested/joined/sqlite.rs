use std::{
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use zklock::sqlx::{self, sqlite::SqliteJournalMode};
use zklock_fixtures::{Outcome, shop};
use zklock_testkit::Folder;

mod joining;
#[path = "../../common/writers.rs"]
mod writers;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

/// SQLite allows one writer at a time.
const WRITES_SIDE_BY_SIDE: bool = false;

/// Returns the options for a new database file.
#[allow(clippy::unused_async, reason = "the functions of all databases have the same signature")]
async fn create() -> Outcome<Options> {
    static FILES: AtomicUsize = AtomicUsize::new(0);
    static FOLDER: LazyLock<Folder> = LazyLock::new(|| Folder::create("joined").expect("a folder"));

    let file = FOLDER.path().join(format!("{}.db", FILES.fetch_add(1, Ordering::Relaxed)));
    let options = Options::new().filename(file).create_if_missing(true);
    Ok(options.journal_mode(SqliteJournalMode::Wal).busy_timeout(Duration::from_secs(10)))
}

fn pool(options: Options, size: u32) -> sqlx::Pool<Database> {
    shop::pool(options, size)
}
