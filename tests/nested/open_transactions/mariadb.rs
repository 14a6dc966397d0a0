use zklock::sqlx;
use zklock_fixtures::empty::mariadb as empty_database;

#[path = "../../common/account.rs"]
mod account;
mod early_commit;
#[path = "../../common/inner.rs"]
mod inner;
mod inner_failures;
mod joined_endings;
mod open_writers;
mod sharing;
#[path = "../../common/stock.rs"]
mod stock;
mod two_writers;
mod waiting;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "SELECT CAST(@@innodb_lock_wait_timeout AS SIGNED)";
