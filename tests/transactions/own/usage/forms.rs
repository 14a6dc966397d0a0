//! The closure form, and a `#[tx(join)]` parameter that takes a pool or a transaction.

use std::sync::Arc;

use axum::{Router, extract::State, routing::post};
use zklock::{Error, Locks, sqlx::Connection as _, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::stock::{PATH, change, changes},
};

use super::{Connection, Database, Shop};

/// Uses each closure form, with closures that borrow local variables.
async fn change_four_times(shop: &Shop, key: &str) -> Result<usize, Problem> {
    let mut seen = Vec::new();
    shop.locks
        .all([PATH, "/other"])
        .transaction(async |tx: &mut Connection| {
            seen.push(key);
            change(tx).await?;
            shop.locks.mutex("/other").transaction_on(tx, async |tx| change(tx).await).await
        })
        .await?;
    shop.locks
        .mutex(PATH)
        .transaction_on(&shop.pool, async |tx| {
            seen.push(key);
            change(tx).await
        })
        .await?;
    shop.locks
        .mutex(PATH)
        .once("change", key)
        .run(&shop.pool, async |tx| {
            change(tx).await?;
            Ok(seen.len())
        })
        .await
}

async fn handler(State(shop): State<Arc<Shop>>, key: String) -> String {
    format!("{:?}", change_four_times(&shop, &key).await)
}

#[tokio::test]
async fn a_closure_commits_in_a_spawned_task_and_fits_a_handler() -> Outcome {
    let shop = Arc::new(Shop::with_stock(2).await?);
    let _: Router = Router::new().route("/", post(handler)).with_state(shop.clone());
    assert_eq!(tokio::spawn(handler(State(shop.clone()), "key".to_owned())).await?, "Ok(2)");
    tokio::spawn(shop.locks.mutex(PATH).transaction(change::<Connection>)).await??;
    assert_eq!(changes(&shop).await?, 5);
    Ok(())
}

#[tokio::test]
async fn a_closure_that_fails_or_shares_its_lock_commits_nothing() -> Outcome {
    let shop = Shop::with_stock(2).await?;
    let failed = shop.locks.mutex(PATH).transaction(async |tx: &mut Connection| {
        change(tx).await?;
        Err::<(), _>(Problem::Own("declined"))
    });
    assert!(matches!(failed.await, Err(Problem::Own("declined"))));
    let shared = shop.locks.read("/shared").transaction(change::<Connection>).await;
    assert!(matches!(shared, Err(Problem::Lock(Error::Config { .. }))), "{shared:?}");
    assert_eq!(changes(&shop).await?, 0);
    Ok(())
}

#[zk_lock(path = "/stock", locks = locks, once(name = "either", key = "{key}"), transactional)]
async fn either(locks: &Locks, key: u32, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    change(tx).await
}

#[zk_lock(path = "/stock", locks = locks, transactional(isolation = "serializable"))]
async fn isolated(locks: &Locks, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    change(tx).await
}

#[zk_lock(path = "/stock", locks = locks, transactional(requires_new))]
async fn separate(locks: &Locks, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    change(tx).await
}

/// A joined call would return `Ok` for writes that the outer call can still roll back.
#[tokio::test]
async fn g12_a_function_with_requires_new_refuses_to_join_a_transaction() -> Outcome {
    let shop = Shop::with_stock(2).await?;
    separate(&shop.locks, &shop.pool).await?;

    let outer = shop.locks.mutex(PATH).transaction(async |tx: &mut Connection| {
        let refused = separate(&shop.locks, tx).await.unwrap_err();
        assert!(refused.to_string().contains("has the option `requires_new`"), "{refused}");
        Ok::<_, Problem>(())
    });
    Box::pin(outer).await?;
    assert_eq!(changes(&shop).await?, 1);
    Ok(())
}

#[zklock::transactional(locks = locks, isolation = "read committed")]
async fn join_twice(locks: &Locks, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    let mut savepoint = tx.begin().await?;
    either(locks, 2, &mut savepoint).await?;
    savepoint.rollback().await?;
    either(locks, 2, tx).await
}

#[tokio::test]
async fn one_function_begins_a_transaction_or_joins_one() -> Outcome {
    let shop = Shop::with_stock(2).await?;
    let calls = tokio::spawn(async move {
        either(&shop.locks, 1, &shop.pool).await?;
        isolated(&shop.locks, shop.pool.clone()).await?;
        join_twice(&shop.locks).await?;
        changes(&shop).await
    });
    assert_eq!(calls.await??, 3);
    Ok(())
}

#[zklock::transactional(locks = locks, isolation = "read committed")]
async fn read_committed(locks: &Locks, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    isolated(locks, tx).await
}

#[zk_lock(path = "/stock", locks = locks, transactional(isolation = "serializable"))]
async fn serializable(locks: &Locks, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    isolated(locks, tx).await
}

#[tokio::test]
async fn a_function_with_isolation_joins_only_a_transaction_of_that_level() -> Outcome {
    let shop = Shop::with_stock(2).await?;
    serializable(&shop.locks).await?;
    assert_eq!(changes(&shop).await?, 1);

    // SQLite has only one level.
    let result = read_committed(&shop.locks).await;
    if <Database as zklock::sqlx::Database>::NAME == "SQLite" {
        return Ok(result?);
    }
    let Err(Problem::Lock(error @ Error::Config { .. })) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains("the option `isolation`"), "{error}");
    Ok(())
}
