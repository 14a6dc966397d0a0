use zklock::sqlx;
use zklock_fixtures::empty::sqlite as empty_database;

#[path = "../../common/inner.rs"]
mod inner;
mod inner_arguments;
mod inner_failures;
mod joined_endings;
mod sharing;
mod timeouts;
mod transaction;
mod waiting;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "PRAGMA busy_timeout";
