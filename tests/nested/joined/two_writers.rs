//! Tests in which two transactions write at the same time, which SQLite does not allow.

use std::sync::Arc;

use zklock::zk_lock;
use zklock_fixtures::{
    Outcome, Problem, log,
    shop::{insert_by, run, writer},
    soon,
};

use super::{
    Connection, Shop,
    joining::{assert_locked, free},
    writers::open,
};

#[zk_lock(path = "/goods/1", timeout = "60s", locks = shop.locks, transactional(requires_new, unfenced), until_commit = outer)]
async fn write_in_both(
    shop: &Shop,
    outer: &mut Connection,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    insert_by(outer, 1, 1).await?;
    insert_by(tx, 2, 1).await?;
    Ok(())
}

#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional(isolation = "read committed"))]
async fn hand_to_a_transaction(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    write_in_both(shop, tx).await?;
    assert_locked(shop).await;
    Ok(())
}

#[tokio::test]
async fn g04_a_call_with_two_transactions_keeps_its_lock_until_both_end() -> Outcome {
    let shop = open(2).await?;
    soon("a call", hand_to_a_transaction(&shop)).await?;
    assert_eq!((shop.writer(1).await?, shop.writer(2).await?), (Some(1), Some(1)));
    free(&shop).await
}

/// Reads the writer of order 1, which stands for a balance, and writes that value plus one.
#[zk_lock(path = "/accounts/1", timeout = "60s", locks = shop.locks, transactional)]
async fn credit(shop: &Shop, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    let balance = writer(tx, 1).await?.unwrap_or(0);
    Ok(run(tx, &format!("UPDATE orders SET written_by = {balance} + 1 WHERE id = 1")).await?)
}

#[tokio::test]
async fn g02_a_call_that_joins_after_a_read_loses_no_update() -> Outcome {
    let shop = Arc::new(open(2).await?);
    insert_by(&mut *shop.pool.acquire().await?, 1, 0).await?;
    credit(&shop, &shop.pool).await?;

    let refund = async |tx: &mut Connection| {
        writer(tx, 1).await?;
        // A spawned task is outside this call, and gets its own transaction.
        let other = shop.clone();
        tokio::spawn(async move { credit(&other, &other.pool).await }).await??;
        Outcome::Ok(credit(&shop, tx).await?)
    };
    soon("a refund", log::checked(shop.locks.mutex("/order").transaction(refund))).await?;

    assert_eq!(shop.writer(1).await?, Some(3));
    soon("a clean pool", shop.pool_is_usable()).await
}

zklock_fixtures::also_with_locks_in_database! {
    g04_a_call_with_two_transactions_keeps_its_lock_until_both_end
    g02_a_call_that_joins_after_a_read_loses_no_update
}
