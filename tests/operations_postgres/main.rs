//! Tests of locks in PostgreSQL during routine operations: restores, moves, schemas and settings.

mod holders;

use std::time::Duration;

use zklock::sqlx::{PgPool, postgres::PgConnectOptions};
use zklock_testkit::{PgBouncer, Postgres};

type Outcome<T = ()> = anyhow::Result<T>;

/// The deadline for an event that normally takes a few seconds at most.
const PATIENCE: Duration = Duration::from_mins(1);

/// Creates a database on the shared server, and returns the server and the database's URL.
async fn database() -> Outcome<(&'static Postgres, String)> {
    let server = Postgres::shared().await?;
    Ok((server, server.create_database("operations").await?))
}

/// Returns a pool that reaches `url` through `PgBouncer` in transaction mode.
async fn pooled(url: &str) -> Outcome<PgPool> {
    let options = url.parse::<PgConnectOptions>()?.port(PgBouncer::shared().await?.port());
    Ok(PgPool::connect_with(options.statement_cache_capacity(0)).await?)
}
