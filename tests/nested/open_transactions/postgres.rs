use zklock::sqlx;
use zklock_fixtures::empty::postgres as empty_database;

#[path = "../../common/account.rs"]
mod account;
mod early_commit;
mod fences;
#[path = "../../common/inner.rs"]
mod inner;
mod inner_arguments;
mod inner_failures;
mod joined_endings;
mod sharing;
#[path = "../../common/stock.rs"]
mod stock;
mod timeouts;
mod transaction;
mod two_writers;
mod waiting;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "SELECT setting::int8 FROM pg_settings WHERE name = 'lock_timeout'";

/// Creates the account `reporter`, which may only read.
const CREATE_REPORTER: &str =
    "CREATE ROLE reporter LOGIN PASSWORD 'reporter'; GRANT pg_read_all_data TO reporter";
