use zklock::sqlx;
use zklock_fixtures::{Outcome, empty::postgres as empty_database, shop};
use zklock_testkit::Postgres as Server;

#[path = "../../../common/account.rs"]
mod account;
mod commits;
mod endings;
mod keys;
#[path = "../../../common/orders.rs"]
mod orders;
mod retries;
mod standby;
mod triggers;
#[path = "../../../common/writers.rs"]
mod writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

/// PostgreSQL never rolls back silently. After an error, every statement fails until the
/// transaction is ended.
const ENDS_SILENTLY: bool = false;

/// Starts a dedicated server that a test may kill.
async fn start() -> Outcome<Server> {
    Ok(Server::start().await?)
}

/// Creates an empty database.
async fn create() -> Outcome<Options> {
    shop::create::<Database>().await
}

fn pool(options: Options, size: u32) -> sqlx::Pool<Database> {
    shop::pool(options, size)
}
