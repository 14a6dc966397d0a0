use zklock::sqlx;
use zklock_fixtures::empty::mariadb as empty_database;

#[path = "../../common/account.rs"]
mod account;
mod early_commit;
mod fences;
#[path = "../../common/inner.rs"]
mod inner;
mod inner_failures;
mod joined_endings;
mod sharing;
mod timeouts;
mod transaction;
mod two_writers;
mod waiting;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "SELECT CAST(@@innodb_lock_wait_timeout AS SIGNED)";

/// Creates the account `reporter`, which may only read.
const CREATE_REPORTER: &str =
    "CREATE USER reporter@'127.0.0.1' IDENTIFIED BY 'reporter'; GRANT SELECT ON *.* TO reporter@'127.0.0.1'";
