//! The option `retry` after conflicts and nested calls, which need a database with several writers.

use anyhow::Result;
use futures_util::future::try_join_all;
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::shop::charges::{STORES, charge, count, kind, runs_and_charges, total};

use super::{Connection, Shop, retry::conflict};

fn always<E>(_: &E) -> bool {
    true
}

#[zk_lock(path = "/totals", locks = locks, transactional)]
async fn count_under_lock(locks: &Locks, #[tx(join)] tx: &mut Connection) -> Result<()> {
    Ok(count(tx).await?)
}

#[zk_lock(path = "/stock", locks = locks, wait = "0s")]
async fn reserve(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/orders/{id}", locks = shop.locks, retry = 20, transactional(isolation = "serializable"))]
async fn count_on_busy_path(shop: &Shop, id: u32, #[tx] tx: &mut Connection) -> Result<()> {
    Ok(count(tx).await?)
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional(isolation = "repeatable read"))]
async fn count_on_snapshot(shop: &Shop, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await?;
    count_under_lock(&shop.locks, tx).await
}

#[zk_lock(path = "/audit", locks = shop.locks, retry = 3, transactional(requires_new))]
async fn audit(shop: &Shop, conflicts: u32, #[tx] tx: &mut Connection) -> Result<()> {
    if charge(shop, tx).await? <= conflicts {
        conflict(shop, tx).await?;
    }
    Ok(())
}

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, retry_if = always, transactional(isolation = "read committed"))]
async fn audit_and_reserve(shop: &Shop, conflicts: u32, #[tx] _tx: &mut Connection) -> Result<()> {
    audit(shop, conflicts).await?;
    Ok(reserve(&shop.locks).await?)
}

#[zk_lock(
    path = "/orders/1",
    locks = shop.locks,
    once(name = "audit_and_conflict"),
    retry = 3,
    transactional
)]
async fn audit_and_conflict(shop: &Shop, #[tx] tx: &mut Connection) -> Result<()> {
    audit(shop, 0).await?;
    Ok(conflict(shop, tx).await?)
}

#[tokio::test]
async fn a_conflict_is_retried_while_other_calls_wait_for_its_path() -> Result<()> {
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        for _ in 0..5 {
            try_join_all((0..8).map(|caller| count_on_busy_path(&shop, caller % 2))).await?;
        }
        assert_eq!(total(&shop).await?, 40, "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn an_inner_lock_above_read_committed_is_not_retried() -> Result<()> {
    let shop = Shop::with_charges(STORES[0]).await?;
    assert_eq!(kind(&count_on_snapshot(&shop).await.unwrap_err()), "config");
    assert_eq!(runs_and_charges(&shop).await?, (1, 0));
    Ok(())
}

#[tokio::test]
async fn g12_no_attempt_follows_an_inner_commit() -> Result<()> {
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        assert_eq!(kind(&audit_and_conflict(&shop).await.unwrap_err()), "body");
        assert_eq!(runs_and_charges(&shop).await?, (1, 1), "{store:?}");

        // The inner call uses up its four attempts, so the outer call is repeated. The sixth run commits.
        let _taken = shop.locks.mutex("/stock").acquire().await?;
        let error: Error = audit_and_reserve(&shop, 5).await.unwrap_err().downcast()?;
        assert!(error.may_have_committed() && !zklock::is_retryable(&error), "{error}");
        assert_eq!(runs_and_charges(&shop).await?, (6, 1), "{store:?}");
    }
    Ok(())
}
