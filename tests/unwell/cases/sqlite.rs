use zklock::sqlx;
use zklock_fixtures::empty::sqlite as empty_database;

mod inner;
mod inner_failures;
mod joined_endings;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;
