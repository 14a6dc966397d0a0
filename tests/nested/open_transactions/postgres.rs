use zklock::sqlx;
use zklock_fixtures::empty::postgres as empty_database;

#[path = "../../common/account.rs"]
mod account;
mod early_commit;
#[path = "../../common/inner.rs"]
mod inner;
mod inner_arguments;
mod inner_failures;
mod joined_endings;
mod open_writers;
mod sharing;
#[path = "../../common/stock.rs"]
mod stock;
mod two_writers;
mod waiting;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "SELECT setting::int8 FROM pg_settings WHERE name = 'lock_timeout'";
