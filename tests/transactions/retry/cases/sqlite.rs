use zklock::sqlx;
use zklock_fixtures::empty::sqlite as empty_database;

mod inner_locks;
mod retry;
mod retrying;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement that fails at once if another transaction has updated `orders`.
const NO_WAIT: &str = "PRAGMA busy_timeout = 0; DELETE FROM orders";
