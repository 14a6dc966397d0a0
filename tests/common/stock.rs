//! A shop that records the changes of its stock, and settles lists of accounts.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these calls")]

use zklock::{
    Locks,
    sqlx::{self, pool::PoolOptions},
};
use zklock_fixtures::{Outcome, PATIENCE, Problem, log, patient};

use super::{Connection, Database, Shop, empty_database};

pub(crate) const PATH: &str = "/stock";

/// Stores the locks in the database, and creates the table for [`change`].
pub(crate) async fn open(connections: u32) -> Outcome<Shop> {
    let (url, owner) = empty_database().await?;
    let pool = PoolOptions::<Database>::new().max_connections(connections).connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE changes (amount integer)").execute(&pool).await?;
    let locks = Locks::database(pool.clone()).default_timeout(PATIENCE).default_wait(PATIENCE).await?;
    // The first call creates the fence table.
    locks.mutex(PATH).transaction(async |_: &mut Connection| Ok::<_, Problem>(())).await?;
    Ok(Shop { owner: Some(owner), ..Shop::at(&url, locks, pool)? })
}

/// Keeps the locks in memory, and leaves the database empty.
pub(crate) async fn open_in_memory() -> Outcome<Shop> {
    let (url, owner) = empty_database().await?;
    let pool = PoolOptions::<Database>::new().min_connections(2).connect(&url).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    Ok(Shop { owner: Some(owner), ..Shop::at(&url, locks, pool)? })
}

/// Returns how many calls of [`change`] have been committed.
pub(crate) async fn changes(shop: &Shop) -> Outcome<i64> {
    Ok(sqlx::query_scalar("SELECT count(*) FROM changes").fetch_one(&shop.pool).await?)
}

/// Commits an empty transaction under the locks of all `paths`.
pub(crate) async fn settle(
    shop: &Shop,
    paths: impl Iterator<Item = String>,
    key: &str,
) -> Result<(), Problem> {
    let call = shop.locks.all(paths).once("settle", key);
    log::checked(call.run(&shop.pool, async |_: &mut Connection| Ok(()))).await
}

/// Returns `count` paths in the order in which they are locked.
pub(crate) fn paths(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("/accounts/{number:04}"))
}

pub(crate) async fn change(tx: &mut Connection) -> Result<(), Problem> {
    sqlx::query("INSERT INTO changes VALUES (1)").execute(tx).await?;
    Ok(())
}
