//! The option `retry` after the database has found a deadlock.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use tokio::sync::Barrier;
use zklock::{
    sqlx::{self, AssertSqlSafe, Transaction},
    zk_lock,
};
use zklock_fixtures::shop::charges::{STORES, Store, charge, runs_and_charges, total};
use zklock_testkit::{Direction, Proxy};

use super::{Connection, Database, Shop};

async fn add(id: u32, tx: &mut Connection) -> sqlx::Result<()> {
    let update = format!("UPDATE totals SET total = total + 1 WHERE id = {id}");
    sqlx::raw_sql(AssertSqlSafe(update)).execute(tx).await.map(drop)
}

/// The first two runs meet at `both`, and then want each other's row.
async fn cross(shop: &Shop, first: u32, both: &Barrier, tx: &mut Connection) -> Result<()> {
    let run = charge(shop, tx).await?;
    add(first, tx).await?;
    if run <= 2 {
        both.wait().await;
    }
    Ok(add(3 - first, tx).await?)
}

#[zk_lock(path = "/orders/{first}", locks = shop.locks, retry = 8, transactional)]
async fn cross_on_connection(
    shop: &Shop,
    first: u32,
    both: &Barrier,
    #[tx] tx: &mut Connection,
) -> Result<()> {
    cross(shop, first, both, tx).await
}

#[zk_lock(
    path = "/orders/{first}",
    locks = shop.locks,
    once(name = "cross_in_transaction", key = "{first}", skip(both)),
    retry = 8,
    transactional
)]
async fn cross_in_transaction(
    shop: &Shop,
    first: u32,
    both: &Barrier,
    #[tx] tx: &mut Transaction<'_, Database>,
) -> Result<()> {
    cross(shop, first, both, tx).await
}

/// The first calls create zklock's tables, and could wait for each other before their bodies meet.
async fn create_tables(shop: &Shop) -> Result<()> {
    let first = shop.locks.mutex("/first").once("first", "key");
    first.run(&shop.pool, async |_: &mut Connection| Ok(())).await
}

#[tokio::test]
async fn the_victim_of_a_deadlock_is_retried() -> Result<()> {
    for store in STORES {
        let (shop, both) = (Shop::with_charges(store).await?, &Barrier::new(2));
        create_tables(&shop).await?;
        try_join_all([1, 2, 1, 2].map(|first| cross_on_connection(&shop, first, both))).await?;
        assert!(matches!(runs_and_charges(&shop).await?, (5.., 4)), "{store:?}");
        try_join_all([1, 2].map(|first| cross_in_transaction(&shop, first, both))).await?;
        assert!(matches!(runs_and_charges(&shop).await?, (3.., 2)), "{store:?}");
        assert_eq!(total(&shop).await?, 6);
    }
    Ok(())
}

#[tokio::test]
async fn a_deadlock_is_retried_on_a_distant_database() -> Result<()> {
    let (mut shop, both) = (Shop::with_charges(Store::Database).await?, &Barrier::new(2));
    let proxy = Proxy::start(&shop.url).await?;
    let distant = sqlx::Pool::<Database>::connect(&proxy.url(&shop.url)).await?;
    shop.locks = zklock_fixtures::patient("memory:").pool(distant).await?;
    create_tables(&shop).await?;
    proxy.delay(Duration::from_millis(20), Direction::Both);
    try_join_all([1, 2].map(|first| cross_on_connection(&shop, first, both))).await?;
    assert!(matches!(runs_and_charges(&shop).await?, (3.., 2)));
    try_join_all([1, 2].map(|first| cross_in_transaction(&shop, first, both))).await?;
    assert!(matches!(runs_and_charges(&shop).await?, (3.., 2)));
    Ok(())
}
