//! Tests of locks in PostgreSQL during routine operations: restores, moves, schemas and settings.
#![allow(clippy::unwrap_used)]

mod failover;
mod first_records;
mod function;
mod holders;
mod hosted;
mod implicit_casts;
mod location;
mod lock_store;
mod new_paths;
mod new_tables;
mod outage;
mod own_commit;
mod patroni;
mod refused_features;
mod restore;
mod schemas;
mod search_paths;
mod settings;
mod shortcut;
mod snapshots;
mod unread_replies;

use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool, postgres::PgConnectOptions},
    zk_lock,
};
use zklock_testkit::{PgBouncer, Postgres};

type Outcome<T = ()> = anyhow::Result<T>;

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

/// Returns the name of the database in `url`, which is also free for use in role names.
fn name_of(url: &str) -> &str {
    url.rsplit('/').next().unwrap_or_default()
}

/// Runs an empty fenced transaction on the path of the account `id`.
#[zk_lock(path = "/accounts/{id}", locks = locks, transactional, timeout = "1m", wait = "1m")]
async fn touch(locks: &Locks, id: u32, #[tx] tx: &mut PgConnection) -> Outcome {
    sqlx::raw_sql("SELECT 1").execute(tx).await?;
    Ok(())
}
