//! Tests in MariaDB's mode `EMPTY_STRING_IS_NULL`, which changes the meaning of `''` and of empty parameters.

use zklock::{
    Error, Locks,
    sqlx::{MySqlPool, mysql::MySqlPoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, patient,
    shop::{LONG, Then, number, run, write_and},
};
use zklock_testkit::MariaDb;

use super::{
    Connection, Shop,
    account::{FORMS, Form, call_in, own, own_once},
    open::{Open, read_committed},
};

/// Returns a shop with its locks in memory, and one with its locks in the database. Neither has a fence row yet.
async fn shops() -> Outcome<Vec<Shop>> {
    let mut shops = Vec::new();
    for store in [Some("memory:"), None] {
        let url = MariaDb::shared().await?.create_database("empty").await?;
        let pool = connect(&url).await?;
        let locks = patient(store.unwrap_or(&url)).pool(pool.clone()).await?;
        shops.push(Shop { locks, pool, ..Shop::proxied(&url).await? });
    }
    Ok(shops)
}

async fn connect(url: &str) -> Outcome<MySqlPool> {
    const SET_MODE: &str = "SET sql_mode = CONCAT(@@sql_mode, ',EMPTY_STRING_IS_NULL')";

    let options = MySqlPoolOptions::new().after_connect(|connection, _| Box::pin(run(connection, SET_MODE)));
    Ok(options.connect(url).await?)
}

#[tokio::test]
async fn calls_commit_their_own_transactions() -> Outcome {
    #[zk_lock(path = ["/a", "/b"], retry = 1, locks = shop.locks, transactional(isolation = "read committed"))]
    async fn transfer(shop: &Shop, id: i64, #[tx] tx: &mut Connection) -> Result<(), Problem> {
        call_in(shop, Form::Joined, tx, id, Then::Return).await
    }

    for shop in shops().await? {
        transfer(&shop, 1).await?;
        transfer(&shop, 2).await?;
        own(&shop, 3, Then::Return).await?;
        own_once(&shop, 4, Then::Return).await?;
        own_once(&shop, 4, Then::Fail).await?;

        assert_eq!(number(&mut *shop.direct.acquire().await?, "SELECT count(*) FROM orders").await?, 4);
    }
    Ok(())
}

#[tokio::test]
async fn g01_calls_in_open_transactions_exclude_each_other() -> Outcome {
    for form in FORMS {
        for shop in shops().await? {
            let write = async |tx: &mut Connection| Ok(call_in(&shop, form, tx, 1, Then::Return).await?);
            let holder = Open::after(&shop.locks, write).await?;

            let waiter = async |tx: &mut Connection| {
                let refused = call_in(&shop, form, tx, 2, Then::Return).await;
                assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "{form:?}: {refused:?}");
                Ok(write_and(tx, 3, Then::Return).await?)
            };
            read_committed(&shop.locks, waiter).await?;
            holder.commit().await?;
            assert!(shop.is_written(1).await? && !shop.is_written(2).await? && shop.is_written(3).await?);
        }
    }
    Ok(())
}

#[tokio::test]
async fn another_store_adopts_the_fence_rows() -> Outcome {
    let mut shop = shops().await?.remove(0);
    own(&shop, 1, Then::Return).await?;

    shop.locks = Locks::database(shop.pool.clone()).await?;
    assert_eq!(shop.locks.adopt_fence(&shop.pool, None).await?, 1);
    Ok(own(&shop, 2, Then::Return).await?)
}

#[tokio::test]
async fn g14_once_needs_no_key() -> Outcome {
    #[zk_lock(
        path = "/welcome",
        once(name = "welcome", skip(value)),
        timeout = LONG,
        locks = locks,
        transactional
    )]
    async fn welcome(locks: &Locks, value: u32, #[tx] _tx: &mut Connection) -> Result<u32, Problem> {
        Ok(value)
    }

    for shop in shops().await? {
        assert_eq!(welcome(&shop.locks, 1).await?, 1);
        assert_eq!(welcome(&shop.locks, 2).await?, 1);
    }
    Ok(())
}
