use zklock::sqlx;
use zklock_fixtures::{Outcome, shop};

mod deadlocks;
mod joining;
mod late_replies;
mod two_writers;
#[path = "../../common/writers.rs"]
mod writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = zklock_fixtures::shop::Options<Database>;
type Shop = zklock_fixtures::Shop<Database>;

/// Whether two transactions can write at the same time.
const WRITES_SIDE_BY_SIDE: bool = true;

/// Creates an empty database.
async fn create() -> Outcome<Options> {
    shop::create::<Database>().await
}

fn pool(options: Options, size: u32) -> sqlx::Pool<Database> {
    shop::pool(options, size)
}
