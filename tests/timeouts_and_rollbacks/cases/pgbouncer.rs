//! Tests of PostgreSQL behind `PgBouncer` in transaction mode, where each transaction may use a
//! different server connection.

use std::time::Duration;

use zklock::sqlx::{
    self, Pool,
    postgres::{PgConnectOptions, PgPoolOptions},
};
use zklock_testkit::{PgBouncer, Postgres};

use crate::support::Outcome;

#[path = "cases/joining.rs"]
mod joining;
#[path = "cases/order.rs"]
mod order;
#[path = "cases/overrun.rs"]
mod overrun;
#[path = "cases/rollback.rs"]
mod rollback;
#[path = "cases/rolled_back.rs"]
mod rolled_back;
#[path = "cases/shop.rs"]
mod shop;
#[path = "cases/snapshots.rs"]
mod snapshots;
#[path = "cases/two_writers.rs"]
mod two_writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = PgConnectOptions;

const LONG: &str = "SELECT pg_sleep(60)";
const INTEGER: &str = "BIGINT";
const NO_LOCK_WAIT: &str = "SET lock_timeout = '1ms'";
const CAN_ABORT_A_BLOCKED_BODY: bool = true;
const WRITES_SIDE_BY_SIDE: bool = true;

/// Creates an empty database, and returns options that bypass the pooler.
async fn create() -> Outcome<Options> {
    PgBouncer::shared().await?;
    Ok(Postgres::shared().await?.create_database("pooled").await?.parse()?)
}

/// Returns a pool that connects through the pooler, which [`create`] has started. The statement
/// cache is enabled only if the pooler supports prepared statements.
fn pool(options: Options, size: u32) -> Pool<Database> {
    let (port, statements) =
        PgBouncer::running().map_or((0, 0), |pooler| (pooler.port(), pooler.statements()));
    PgPoolOptions::new()
        .max_connections(size)
        .acquire_timeout(Duration::from_mins(1))
        .connect_lazy_with(options.port(port).statement_cache_capacity(statements))
}
