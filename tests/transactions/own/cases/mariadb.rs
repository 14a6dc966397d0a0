use zklock::sqlx::{self, Pool, mysql::MySqlConnectOptions};
use zklock_fixtures::{Outcome, shop};

mod network;
mod order;
#[path = "../../../common/orders.rs"]
mod orders;
mod overrun;
mod rollback;
mod rolled_back;
mod threads;
mod writable;
#[path = "../../../common/writers.rs"]
mod writers;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Options = MySqlConnectOptions;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement that runs for a minute unless it is cancelled.
const LONG: &str = "SELECT SLEEP(60)";
/// Makes the session fail at once instead of waiting for a row lock.
const NO_LOCK_WAIT: &str = "SET SESSION innodb_lock_wait_timeout = 0";
/// Whether zklock can end a transaction while its owner's thread is blocked.
const CAN_ABORT_A_BLOCKED_BODY: bool = true;
/// Whether two transactions can write at the same time.
const WRITES_SIDE_BY_SIDE: bool = true;

/// Creates an empty database.
async fn create() -> Outcome<Options> {
    shop::create::<Database>().await
}

fn pool(options: Options, size: u32) -> Pool<Database> {
    shop::pool(options, size)
}
