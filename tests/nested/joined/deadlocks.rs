//! Tests of deadlocks between calls.

use std::sync::Arc;

use tokio::sync::oneshot;
use zklock::{Error, zk_lock};
use zklock_fixtures::{
    Outcome, Problem, queued,
    shop::{any_store, insert},
    soon,
};

use super::{Connection, Shop};

#[zk_lock(path = "/kept", timeout = "60s", locks = shop.locks, transactional)]
async fn join(shop: &Shop, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    insert(tx, 1).await?;
    Ok(())
}

/// Joins its transaction under `/kept`, so that lock stays held after its guard is dropped. Then it
/// waits for `/other`, whose holder is waiting for `/kept`.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional(isolation = "read committed"))]
async fn join_and_wait(
    shop: &Shop,
    joined: oneshot::Sender<()>,
    waits: oneshot::Receiver<()>,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    let guard = shop.locks.mutex("/kept").ignore_transactions().acquire().await?;
    guard.run(join(shop, tx)).await??;
    drop(guard);
    let _ = joined.send(());
    let _ = waits.await;
    shop.locks.mutex("/other").acquire().await?.release().await?;
    Ok(())
}

#[tokio::test]
async fn g10_a_deadlock_through_a_lock_kept_for_a_transaction_is_detected() -> Outcome {
    let shop = Arc::new(Shop::open(&any_store().await?, 1).await?);
    let other = shop.locks.mutex("/other").acquire().await?;
    let ((joined, is_joined), (go_on, waits)) = (oneshot::channel(), oneshot::channel());
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { join_and_wait(&shop, joined, waits).await }
    });
    soon("the first lock", is_joined).await?;
    let crossing = tokio::spawn({
        let shop = shop.clone();
        async move { other.run(async { shop.locks.mutex("/kept").acquire().await.map(drop) }).await }
    });
    queued(&shop.locks, "/kept", 2).await?;
    go_on.send(()).map_err(|()| "the call has ended early")?;
    let result = soon("an answer instead of a stall", call).await?;
    assert!(matches!(result, Err(Problem::Lock(Error::Deadlock { .. }))), "{result:?}");
    soon("the other one", crossing).await???;
    for path in ["/order", "/other", "/kept"] {
        queued(&shop.locks, path, 0).await?;
    }
    // The deadlock detector must no longer consider `/kept` held.
    soon("a call", shop.locks.mutex("/kept").acquire()).await?.release().await?;
    Ok(())
}

zklock_fixtures::also_with_locks_in_database! {
    g10_a_deadlock_through_a_lock_kept_for_a_transaction_is_detected
}
