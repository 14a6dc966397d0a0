use zklock::sqlx::{self, mysql::MySqlPoolOptions};
use zklock_fixtures::{Outcome, PATIENCE, shop};

mod deadlocks;
mod joining;
mod late_replies;
mod two_writers;
#[path = "../../common/writers.rs"]
mod writers;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

/// Whether two transactions can write at the same time.
const WRITES_SIDE_BY_SIDE: bool = true;

/// Creates an empty database.
async fn create() -> Outcome<Options> {
    shop::create::<Database>().await
}

/// Returns a pool at READ COMMITTED, which inner locks need.
fn pool(options: Options, size: u32) -> sqlx::Pool<Database> {
    let pool = MySqlPoolOptions::new().max_connections(size).acquire_timeout(PATIENCE);
    let pool = pool.after_connect(|connection, _| {
        Box::pin(shop::run(connection, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"))
    });
    pool.connect_lazy_with(options)
}
