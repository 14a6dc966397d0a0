//! What the option `retry` repeats, and what it does not.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use sea_orm::{ConnectionTrait as _, DbErr, RuntimeErr};
use tokio::sync::{Barrier, Notify};
use zklock::{
    SeaOrmTx, after_commit, is_retryable,
    sqlx::{self, Connection as _},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE, early_commit,
    shop::charges::{STORES, charge, count, kind, runs_and_charges, total},
    soon,
};

use super::{Connection, Database, NO_WAIT, Shop};

fn always<E>(_: &E) -> bool {
    true
}

/// Fails with the database's own error for a row that another transaction has locked.
pub(super) async fn conflict(shop: &Shop, tx: &mut Connection) -> sqlx::Result<()> {
    let mut rival = Connection::connect(&shop.url).await?;
    sqlx::query("UPDATE orders SET id = id + 1").execute(tx).await?;
    Err(sqlx::raw_sql(NO_WAIT).execute(&mut rival).await.unwrap_err())
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional)]
async fn pay(
    shop: &Shop,
    conflicts: u32,
    receipts: Arc<Mutex<Vec<u32>>>,
    #[tx] tx: &mut Connection,
) -> Result<()> {
    let run = charge(shop, tx).await?;
    after_commit(tx, async move { receipts.lock().unwrap().push(run) }).await?;
    if run <= conflicts {
        conflict(shop, tx).await?;
    }
    Ok(())
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional)]
async fn decline(shop: &Shop, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await?;
    bail!("insufficient funds")
}

#[zk_lock(path = "/orders/{id}", locks = shop.locks, retry = 8, transactional(isolation = "serializable"))]
async fn count_order(shop: &Shop, id: u32, have_read: &Barrier, #[tx] tx: &mut Connection) -> Result<()> {
    // The first attempts all read the total before any of them writes it, so only one can commit.
    if charge(shop, tx).await? <= 8 {
        sqlx::query("SELECT total FROM totals WHERE id = 1").execute(&mut *tx).await?;
        have_read.wait().await;
    }
    Ok(count(tx).await?)
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, retry_if = always, transactional)]
async fn commit_and_fail(shop: &Shop, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await?;
    sqlx::raw_sql(early_commit::<Database>()).execute(tx).await?;
    bail!("too late")
}

#[zk_lock(
    path = "/orders/1",
    locks = shop.locks,
    once(name = "pay_on", key = "{key}"),
    retry = 3,
    transactional
)]
async fn pay_on(shop: &Shop, #[tx(join)] tx: &mut Connection, key: &str) -> Result<()> {
    if charge(shop, tx).await? == 1 {
        conflict(shop, tx).await?;
    }
    Ok(())
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = u32::MAX, transactional)]
async fn keep_failing(shop: &Shop, failed: &Notify, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await?;
    let conflict = conflict(shop, tx).await;
    failed.notify_one();
    Ok(conflict?)
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional)]
async fn pay_with_sea_orm(
    shop: &Shop,
    errors: &mut Vec<DbErr>,
    #[tx] db: &SeaOrmTx<'_, Database>,
) -> Result<(), DbErr> {
    db.execute_unprepared("INSERT INTO charges VALUES (100)").await?;
    errors.pop().map_or(Ok(()), Err)
}

/// Completes when an attempt of `keep_failing` has failed and released its lock. The test cannot see a
/// pause, but a call that is polled only until then has not started another body.
async fn paused(shop: &Shop, failed: &Notify) {
    failed.notified().await;
    while !shop.locks.snapshot().held.is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn only_the_attempt_that_commits_leaves_writes_and_commit_work() -> Result<()> {
    for store in STORES {
        let (shop, receipts) = (Shop::with_charges(store).await?, Arc::default());
        pay(&shop, 3, Arc::clone(&receipts)).await?;
        assert_eq!(runs_and_charges(&shop).await?, (4, 1), "{store:?}");

        let error = pay(&shop, 4, Arc::clone(&receipts)).await.unwrap_err();
        assert!(error.is::<sqlx::Error>() && is_retryable(&*error), "{error}");
        assert_eq!(runs_and_charges(&shop).await?, (4, 0), "{store:?}");

        assert_eq!(decline(&shop).await.unwrap_err().to_string(), "insufficient funds");
        assert_eq!(runs_and_charges(&shop).await?, (1, 0), "{store:?}");
        assert!(shop.locks.shutdown(PATIENCE).await);
        assert_eq!(*receipts.lock().unwrap(), [4]);
    }
    Ok(())
}

#[tokio::test]
async fn all_of_80_conflicting_calls_succeed() -> Result<()> {
    // SQLite has one writer at a time, so its calls take turns instead of conflicting.
    let is_sqlite = <Database as sqlx::Database>::NAME == "SQLite";
    let (have_read, conflicts) = if is_sqlite { (Barrier::new(1), 0) } else { (Barrier::new(8), 7) };
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        for _ in 0..10 {
            try_join_all((0..8).map(|id| count_order(&shop, id, &have_read))).await?;
            let (runs, charges) = runs_and_charges(&shop).await?;
            assert!(runs >= 8 + conflicts && charges == 8, "{store:?}: {runs} runs, {charges} charges");
        }
        assert_eq!(total(&shop).await?, 80, "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_no_predicate_repeats_a_body_that_has_committed_by_itself() -> Result<()> {
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        assert_eq!(kind(&commit_and_fail(&shop).await.unwrap_err()), "body");
        assert_eq!(runs_and_charges(&shop).await?, (1, 1), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_function_that_can_join_is_retried_only_if_it_gets_a_pool() -> Result<()> {
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        pay_on(&shop, &shop.pool, "own").await?;
        pay_on(&shop, &shop.pool, "own").await?;
        assert_eq!(runs_and_charges(&shop).await?, (2, 1), "{store:?}");

        let join = async |tx: &mut Connection| pay_on(&shop, tx, "joined").await;
        let error = Box::pin(shop.locks.mutex("/orders/1").transaction(join)).await.unwrap_err();
        assert!(error.is::<sqlx::Error>() && is_retryable(&*error), "{error}");
        assert_eq!(runs_and_charges(&shop).await?, (1, 0), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_conflict_inside_an_error_of_sea_orm_is_retried() -> Result<()> {
    let shop = Shop::with_charges(STORES[0]).await?;
    let mut tx = shop.pool.begin().await?;
    let conflict = conflict(&shop, &mut tx).await.unwrap_err();
    tx.rollback().await?;
    let mut errors = vec![DbErr::Exec(RuntimeErr::SqlxError(conflict.into()))];
    pay_with_sea_orm(&shop, &mut errors).await?;
    assert_eq!((errors.len(), runs_and_charges(&shop).await?.1), (0, 1));
    Ok(())
}

#[tokio::test]
async fn g05_a_call_that_is_cancelled_between_attempts_leaves_nothing_behind() -> Result<()> {
    for store in STORES {
        let (shop, failed) = (Shop::with_charges(store).await?, Notify::new());
        tokio::select! {
            biased;
            () = paused(&shop, &failed) => {}
            result = keep_failing(&shop, &failed) => panic!("the call has ended: {result:?}"),
        }
        assert_eq!(runs_and_charges(&shop).await?.1, 0);
        pay(&shop, 0, Arc::default()).await?;
        assert!(shop.locks.shutdown(PATIENCE).await);
        assert_eq!(runs_and_charges(&shop).await?, (1, 1), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_shutdown_ends_the_attempts_with_the_last_error() -> Result<()> {
    for store in STORES {
        let (shop, failed) = (Shop::with_charges(store).await?, Notify::new());
        let shutdown = async {
            paused(&shop, &failed).await;
            shop.locks.shutdown(PATIENCE).await
        };
        let (result, is_clean) =
            soon("the call to end", async { tokio::join!(keep_failing(&shop, &failed), shutdown) }).await;
        assert!(is_clean && result.as_ref().is_err_and(anyhow::Error::is::<sqlx::Error>), "{result:?}");
        assert_eq!(runs_and_charges(&shop).await?.1, 0);
    }
    Ok(())
}
