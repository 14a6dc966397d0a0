mod advancing;
mod services;
mod waiting;
mod without_pool;

use zklock::sqlx::Postgres as Db;
use zklock_fixtures::empty::postgres as empty_database;

const BEGIN_WITH_SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ";
const USE_READ_COMMITTED: &str = "SET default_transaction_isolation = 'read committed'";
