use zklock::sqlx;
use zklock_fixtures::{Outcome, empty::mariadb as empty_database, shop};
use zklock_testkit::MariaDb as Server;

#[path = "../../../common/account.rs"]
mod account;
mod commits;
mod endings;
mod keys;
#[path = "../../../common/orders.rs"]
mod orders;
mod retries;
mod unproven_commits;
#[path = "../../../common/writers.rs"]
mod writers;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

/// Whether the database can roll back a transaction by itself and then autocommit the following
/// statements.
const ENDS_SILENTLY: bool = true;

/// Starts a dedicated server that a test may kill. Without `fsync` it would lose its last commits.
async fn start() -> Outcome<Server> {
    Ok(Server::builder().fsync(true).start().await?)
}

/// Creates an empty database.
async fn create() -> Outcome<Options> {
    shop::create::<Database>().await
}

fn pool(options: Options, size: u32) -> sqlx::Pool<Database> {
    shop::pool(options, size)
}
