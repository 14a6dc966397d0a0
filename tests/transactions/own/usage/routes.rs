//! Which calls take transaction locks.

use zklock::{Locks, sqlx::Pool, zk_lock};
use zklock_fixtures::{
    Outcome, Problem, queued,
    shop::stock::{PATH, change},
    until,
};

use super::{Connection, Database, Shop};

async fn is_transaction_lock(locks: &Locks) -> Result<bool, Problem> {
    Ok(locks.inspect(PATH).await?.first().is_some_and(|holder| holder.name == "transaction"))
}

#[zk_lock(path = "/stock", locks = locks, timeout = "none", transactional(pool = pool))]
async fn on_pool(locks: &Locks, pool: &Pool<Database>, #[tx] _tx: &mut Connection) -> Result<bool, Problem> {
    is_transaction_lock(locks).await
}

/// Repeats `call`, because an attempt falls back to the queue on a busy machine.
async fn takes_transaction_lock(what: &str, call: impl AsyncFn() -> Result<bool, Problem>) -> Outcome {
    Box::pin(until(what, async || call().await.expect("the call commits"))).await
}

#[tokio::test]
async fn every_spelling_of_the_installed_pool_takes_a_transaction_lock() -> Outcome {
    let Shop { locks, pool, .. } = &Shop::with_stock(4).await?;
    let body = async |_: &mut Connection| is_transaction_lock(locks).await;
    takes_transaction_lock("`pool`", async || on_pool(locks, pool).await).await?;
    takes_transaction_lock("a closure", async || locks.mutex(PATH).transaction(body).await).await?;
    let once = async || locks.mutex(PATH).once("test", uuid::Uuid::new_v4()).run(pool, body).await;
    takes_transaction_lock("`Lock::once`", once).await
}

#[tokio::test]
async fn another_pool_and_the_builder_option_select_the_queue() -> Outcome {
    let Shop { locks, pool, .. } = &Shop::with_stock(4).await?;
    let twin = Pool::connect_with((*pool.connect_options()).clone()).await?;
    let queue_only = Locks::database(pool.clone()).transaction_locks(false).await?;
    for (locks, pool) in [(locks, &twin), (&queue_only, pool)] {
        queued(locks, PATH, 0).await?;
        assert!(!on_pool(locks, pool).await?);
    }
    Ok(())
}

#[zk_lock(path = "/stock", locks = shop.locks, transactional(isolation = "read committed"))]
async fn read_committed(shop: &Shop, #[tx] tx: &mut Connection) -> Result<bool, Problem> {
    let count = || zklock::sqlx::query_scalar::<_, i64>("SELECT count(*) FROM changes");
    let before = count().fetch_one(&mut *tx).await?;
    change(&mut *shop.pool.acquire().await?).await?;
    assert_eq!(count().fetch_one(tx).await?, before + 1, "the transaction reads from a snapshot");
    is_transaction_lock(&shop.locks).await
}

#[tokio::test]
async fn read_committed_takes_a_transaction_lock_at_that_level() -> Outcome {
    let shop = Shop::with_stock(4).await?;
    takes_transaction_lock("`isolation`", async || read_committed(&shop).await).await
}
