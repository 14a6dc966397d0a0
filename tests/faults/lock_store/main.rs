//! Tests of a lock store that is silent, down or slow, or that ends a session.
//!
//! The tests in `cases` run on each database. The tests listed in
//! `also_with_locks_in_database!` run a second time, with the locks stored in the database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod blocking_calls;
mod causes;
mod edge;
mod errors;
mod health;
mod jobs;
#[path = "cases/mariadb.rs"]
mod mariadb;
mod mysql;
#[path = "cases/postgres.rs"]
mod postgres;
mod queue;
mod redis;
mod refusals;
mod roles;
mod runtime_end;
#[cfg(target_os = "linux")]
mod thread_limit;
mod zookeeper;

use futures_util::{FutureExt as _, future::BoxFuture};
use zklock_fixtures::{Outcome, store::Store};

/// Connects to PostgreSQL or MariaDB, and returns a future that runs `text`. Unlike [`Store::sql`], that
/// future starts no program, so it ends before a request that the test is holding reaches its time limit.
async fn prepare(store: &Store, text: &'static str) -> Outcome<BoxFuture<'static, sqlx::Result<()>>> {
    if store.url.starts_with("postgres") {
        let pool = sqlx::PgPool::connect(&store.url).await?;
        return Ok(async move { sqlx::raw_sql(text).execute(&pool).await.map(drop) }.boxed());
    }

    let pool = sqlx::MySqlPool::connect(&store.url).await?;
    Ok(async move { sqlx::raw_sql(text).execute(&pool).await.map(drop) }.boxed())
}
