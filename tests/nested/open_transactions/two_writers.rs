//! Calls that block each other while several transactions write, which SQLite does not allow.

use std::time::Duration;

use tokio::sync::Barrier;
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{
    Outcome, Problem, patient,
    shop::stock::{PATH, change, changes},
    soon, until,
};

use super::{
    Connection, Shop,
    transaction::{in_transaction, open_writer},
};

/// Returns locks in memory, so that the result of a try does not depend on the speed of a store.
async fn in_memory(shop: &Shop) -> Outcome<Locks> {
    let locks = patient("memory:").pool(shop.pool.clone()).await?;
    locks.adopt_fence(&shop.pool, None).await?;
    Ok(locks)
}

#[zk_lock(path = "/seat", wait = "0s", once(name = "try_once", key = "{key}"), locks = locks, transactional)]
async fn try_once(locks: &Locks, key: u32, #[tx] _tx: &mut Connection) -> Result<u32, Problem> {
    Ok(key)
}

#[tokio::test]
async fn g13_a_try_does_not_wait_for_the_transaction_of_an_earlier_holder() -> Outcome {
    let shop = Shop::with_stock(4).await?;
    let locks = in_memory(&shop).await?;
    let attempt = |path: &str| locks.mutex(path).wait(Duration::ZERO);
    try_once(&locks, 1).await?;
    let with_key = || attempt("/seat").once("seat", "1");
    with_key().run(&shop.pool, change).await?;
    let _writer = open_writer(&shop.pool, "/seat").await?;

    let assert_busy =
        |result| assert!(matches!(result, Err(Problem::Lock(Error::Busy { .. }))), "{result:?}");
    assert_busy(soon("a try", attempt("/seat").transaction(change::<Connection>)).await);
    let body = async |tx: &mut Connection| {
        assert_busy(attempt("/seat").transaction_on(&mut *tx, change).await);
        change(tx).await
    };
    soon("a joined try", in_transaction(&locks, body)).await?;

    // A repeat needs no lock for its stored result, but the lookup has a time limit.
    until("a stored result", async || try_once(&locks, 1).await.is_ok()).await?;
    until("a stored result", async || with_key().run(&shop.pool, change).await.is_ok()).await?;
    assert!(matches!(try_once(&locks, 2).await, Err(Problem::Lock(Error::Busy { .. }))));
    assert_eq!(changes(&shop).await?, 2);
    Ok(())
}

#[tokio::test]
async fn g10_a_holder_lets_the_waiters_that_occupy_its_pool_go_first() -> Outcome {
    for connections in [1, 2] {
        let shop = Shop::with_stock(connections).await?;
        let _spare = if connections == 2 { Some(shop.pool.acquire().await?) } else { None };
        let (locks, is_exhausted) = (&shop.locks, Barrier::new(2));
        let take = async |tx: &mut Connection| {
            is_exhausted.wait().await;
            until("the grant", async || locks.snapshot().held.iter().any(|held| held.function == "restock"))
                .await?;
            Outcome::Ok(locks.mutex(PATH).transaction_on(tx, change).await?)
        };
        let order = in_transaction(locks, take);
        let restock = async {
            is_exhausted.wait().await;
            locks.mutex(PATH).function("restock").transaction(change::<Connection>).await
        };
        let (order, restock) = soon("both calls", Box::pin(async { tokio::join!(order, restock) })).await;
        order?;
        restock?;
    }
    Ok(())
}

#[zk_lock(path = "/audit", timeout = "200ms", locks = locks, transactional(requires_new))]
async fn audit(locks: &Locks, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    change(tx).await
}

#[tokio::test]
async fn requires_new_on_an_exhausted_pool_names_the_cause() -> Outcome {
    let Shop { locks, .. } = &Shop::with_stock(1).await?;
    let error =
        locks.mutex(PATH).transaction(async |_: &mut Connection| audit(locks).await).await.unwrap_err();
    assert!(
        matches!(&error, Problem::Lock(error @ Error::Database { .. }) if error.is_retryable()),
        "{error:?}"
    );
    assert!(error.to_string().contains("`requires_new`"), "{error}");
    Ok(())
}
