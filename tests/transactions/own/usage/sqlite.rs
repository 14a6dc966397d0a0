use zklock::sqlx;
use zklock_fixtures::empty::sqlite as empty_database;

mod after_commit;
mod forms;
mod long_lists;
mod without_lock;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;
type Shop = zklock_fixtures::Shop<Database>;
