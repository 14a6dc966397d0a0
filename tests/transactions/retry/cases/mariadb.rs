use zklock::sqlx;
use zklock_fixtures::empty::mariadb as empty_database;

mod inner_locks;
mod retry;
mod retry_autocommit;
mod retry_nested;
mod retrying;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement that fails at once if another transaction has updated `orders`.
const NO_WAIT: &str = "SELECT id FROM orders FOR UPDATE NOWAIT";
