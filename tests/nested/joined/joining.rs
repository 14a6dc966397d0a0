//! Tests of calls that join an outer transaction. Their locks stay held until that transaction
//! ends, and the same call chain can re-enter them until then.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use tokio::sync::oneshot;
use zklock::{Error, Guard, Locks, LostReason, sqlx, zk_lock};
use zklock_fixtures::{
    DropAt, Outcome, Problem, TryUntilAnswered, are_locks_in_database, log, poll_times, queued,
    shop::{Then, insert_by, writer},
    soon,
};

use super::{
    Connection, Database, Shop, WRITES_SIDE_BY_SIDE, create, pool,
    writers::{open, open_on, open_with, store},
};

#[zk_lock(path = "/goods/{id}", timeout = "60s", locks = shop.locks, transactional)]
pub(super) async fn take(
    shop: &Shop,
    #[tx(join)] tx: &mut Connection,
    id: i64,
    order: i64,
    #[guard] guard: &Guard,
) -> Result<String, Problem> {
    insert_by(tx, order, id).await?;
    Ok(guard.fencing_token().to_string())
}

#[zk_lock(path = "/goods/{id}", timeout = "60s", locks = shop.locks, transactional(unfenced))]
async fn take_unfenced(
    shop: &Shop,
    #[tx(join)] tx: &mut Connection,
    id: i64,
    order: i64,
) -> Result<(), Problem> {
    insert_by(tx, order, id).await?;
    Ok(())
}

#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_twice(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    let first = take(shop, &mut *tx, 1, 1).await?;
    take(shop, &mut *tx, 2, 2).await?;
    assert_eq!(take(shop, tx, 1, 3).await?, first, "it is the same grant");
    Ok(())
}

/// The first call's lock is still held for the transaction. The second call must re-enter that lock
/// instead of waiting for it.
#[tokio::test]
async fn g10_a_path_may_be_joined_twice() -> Outcome {
    let shop = open(1).await?;
    soon("a call that does not wait for itself", log::checked(take_twice(&shop))).await?;
    for order in [1, 3] {
        assert_eq!(shop.writer(order).await?, Some(1));
    }
    free(&shop).await
}

#[zk_lock(path = ["/goods/{one}", "/goods/{other}"], timeout = "60s", locks = shop.locks, transactional)]
async fn take_both(
    shop: &Shop,
    #[tx(join)] tx: &mut Connection,
    one: i64,
    other: i64,
) -> Result<(), Problem> {
    insert_by(tx, one, other).await?;
    Ok(())
}

#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_both_and_one(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    take_both(shop, &mut *tx, 2, 1).await?;
    for path in ["/goods/1", "/goods/2"] {
        let tried = tokio::spawn(shop.locks.mutex(path).ignore_transactions().try_until_answered());
        assert!(matches!(tried.await, Ok(Ok(None))), "{path} is free before the outer transaction has ended");
    }
    take(shop, &mut *tx, 1, 3).await?;
    take_both(shop, tx, 1, 2).await
}

#[tokio::test]
async fn g04_all_paths_of_a_joined_call_are_held_until_the_commit() -> Outcome {
    let shop = open(1).await?;
    soon("a call that does not wait for itself", log::checked(take_both_and_one(&shop))).await?;
    for (order, by) in [(1, 2), (2, 1), (3, 1)] {
        assert_eq!(shop.writer(order).await?, Some(by));
    }
    free(&shop).await
}

/// Joins its transaction under `/goods/1`, then waits for `/other`, whose holder is waiting for
/// `/goods/1`.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_and_wait(
    shop: &Shop,
    joined: oneshot::Sender<()>,
    waits: oneshot::Receiver<()>,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    take(shop, tx, 1, 1).await?;
    let _ = joined.send(());
    let _ = waits.await;
    shop.locks.mutex("/other").acquire().await?.release().await?;
    Ok(())
}

#[tokio::test]
async fn g10_a_deadlock_through_the_lock_of_a_joined_call_is_detected() -> Outcome {
    let shop = Arc::new(open(1).await?);
    let other = shop.locks.mutex("/other").acquire().await?;
    let ((joined, is_joined), (go_on, waits)) = (oneshot::channel(), oneshot::channel());
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { take_and_wait(&shop, joined, waits).await }
    });
    soon("the first lock", is_joined).await?;
    let crossing = tokio::spawn({
        let shop = shop.clone();
        async move { other.run(async { shop.locks.mutex("/goods/1").acquire().await.map(drop) }).await }
    });
    queued(&shop.locks, "/goods/1", 2).await?;
    go_on.send(()).map_err(|()| "the call has ended early")?;
    let result = soon("an answer instead of a stall", call).await?;
    assert!(matches!(result, Err(Problem::Lock(Error::Deadlock { .. }))), "{result:?}");
    soon("the other one", crossing).await???;
    assert_eq!(shop.writer(1).await?, None);
    free(&shop).await
}

/// Joins its transaction under a guard that is dropped before the transaction ends.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_under_a_guard(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    let guard = shop.locks.mutex("/goods/1").ignore_transactions().acquire().await?;
    guard.run(take(shop, tx, 1, 1)).await??;
    // Dropping the guard does not release the lock yet. The release waits for the end of the
    // transaction.
    drop(guard);
    assert_locked(shop).await;
    Ok(())
}

/// Asserts that `/goods/1` is still locked, because the work done under it is not committed yet.
pub(super) async fn assert_locked(shop: &Shop) {
    let tried = tokio::spawn(shop.locks.mutex("/goods/1").ignore_transactions().try_until_answered());
    assert!(matches!(tried.await, Ok(Ok(None))), "the lock is free before the commit");
}

#[tokio::test]
async fn g04_a_joined_lock_is_kept_after_its_guard_is_dropped() -> Outcome {
    let shop = open(1).await?;
    soon("a call", log::checked(take_under_a_guard(&shop))).await?;
    assert_eq!(shop.writer(1).await?, Some(1));
    free(&shop).await
}

/// Drops a joined call after `steps` polls, and checks that any row it wrote is still locked.
/// Returns whether the call had completed.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_and_drop(shop: &Shop, steps: usize, #[tx] tx: &mut Connection) -> Result<bool, Problem> {
    let finished = poll_times(steps, DropAt::Once, take(shop, &mut *tx, 1, 1)).await.is_some();
    let left = writer(tx, 1).await?;
    if left.is_some() {
        assert_locked(shop).await;
    }
    assert!(left.is_some() || !finished);
    Ok(finished)
}

#[tokio::test]
async fn g04_a_joined_lock_is_kept_after_its_call_is_dropped() -> Outcome {
    let mut finished = 0;
    let mut steps = 0;
    let options = create().await?;
    while finished < 3 {
        let shop = open_on(options.clone(), pool(options.clone(), 1)).await?;
        finished += usize::from(soon("a call", take_and_drop(&shop, steps)).await?);
        free(&shop).await?;
        // Each round gets a new `Locks` and no fence rows, so that its call is a first call.
        soon("closing", shop.locks.close()).await;
        sqlx::raw_sql("DELETE FROM zklock_fence; DROP TABLE orders").execute(&shop.pool).await?;
        steps += 1;
    }
    Ok(())
}

/// Holds `/other` until `go_on` fires.
#[zk_lock(path = "/other", timeout = "60s", locks = shop.locks, ignore_transactions)]
async fn wait_elsewhere(shop: Arc<Shop>, go_on: oneshot::Receiver<()>) -> Result<(), Problem> {
    let _ = go_on.await;
    Ok(())
}

/// Joins its transaction, starts another locked call, moves that call to a new task, and then waits
/// forever.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_and_hand_out(
    shop: &Arc<Shop>,
    go_on: oneshot::Receiver<()>,
    handed: oneshot::Sender<()>,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    take(shop, tx, 1, 1).await?;
    let mut call = Box::pin(wait_elsewhere(shop.clone(), go_on));
    while shop.locks.snapshot().held.iter().all(|held| held.path.as_str() != "/other") {
        assert!(poll_times(1, DropAt::Once, &mut call).await.is_none());
    }
    tokio::spawn(call);
    let _ = handed.send(());
    std::future::pending().await
}

#[tokio::test]
async fn g05_a_joined_lock_is_released_although_a_spawned_call_still_runs() -> Outcome {
    let shop = Arc::new(open(1).await?);
    let ((go_on, resumed), (handed, is_handed)) = (oneshot::channel(), oneshot::channel());
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { take_and_hand_out(&shop, resumed, handed).await }
    });
    soon("the body", is_handed).await?;
    call.abort();
    soon("the lock that joined", shop.locks.mutex("/goods/1").acquire()).await?.release().await?;
    let _ = go_on.send(());
    free(&shop).await
}

/// Has no transaction itself, so its lock would normally be released when it returns.
#[zk_lock(path = "/goods/{id}", timeout = "60s", locks = shop.locks, until_commit = outer)]
pub(super) async fn take_within_a_call(
    shop: &Shop,
    outer: &mut Connection,
    id: i64,
    order: i64,
) -> Result<String, Problem> {
    take(shop, outer, id, order).await
}

#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_and_go_on(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    let first = take_within_a_call(shop, tx, 1, 1).await?;
    assert_eq!(take_within_a_call(shop, tx, 1, 2).await?, first, "it is the same grant");
    // Give the reaper time to act, in case it wrongly considers the kept lock overdue.
    tokio::time::sleep(5 * GRACE).await;
    assert_locked(shop).await;
    let guard = shop.locks.mutex("/goods/1").acquire().await?;
    guard.run(take(shop, &mut *tx, 1, 3)).await??;
    // `release` must not wait for the commit, because the commit is waiting for this body.
    guard.release().await?;
    assert_eq!(take(shop, tx, 1, 5).await?, first, "it is still the same grant");
    if WRITES_SIDE_BY_SIDE {
        note(shop, 1, 4).await?;
    }
    Ok(())
}

/// Writes in its own, separate transaction.
#[zk_lock(path = "/goods/{id}", timeout = "60s", locks = shop.locks, transactional(requires_new, unfenced))]
async fn note(shop: &Shop, id: i64, order: i64, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert_by(tx, order, id).await?;
    Ok(())
}

const GRACE: Duration = Duration::from_millis(100);

/// Releasing the lock of a joined call must not end the outer transaction. The lock must also stay
/// held until that transaction ends normally.
#[tokio::test]
async fn g04_releasing_a_joined_lock_does_not_end_the_outer_transaction() -> Outcome {
    for grace in [GRACE, Duration::ZERO] {
        let options = create().await?;
        let shop = open_with(options.clone(), pool(options, 2), grace).await?;
        soon("a call", log::checked(take_and_go_on(&shop))).await?;
        for order in 1..=if WRITES_SIDE_BY_SIDE { 4 } else { 3 } {
            assert_eq!(shop.writer(order).await?, Some(1));
        }
        free(&shop).await?;
    }
    Ok(())
}

/// Blocks its thread while the lock of a joined call is still held for its transaction.
#[zk_lock(path = "/order", timeout = "none", locks = shop.locks, transactional)]
async fn take_and_block(
    shop: &Shop,
    blocks: oneshot::Sender<()>,
    go_on: mpsc::Receiver<()>,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    take_within_a_call(shop, tx, 1, 1).await?;
    let _ = blocks.send(());
    let _ = go_on.recv();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g13_close_does_not_wait_for_a_joined_lock_of_a_blocking_body() -> Outcome {
    let options = create().await?;
    let shop = Arc::new(open_with(options.clone(), pool(options, 1), GRACE).await?);
    let ((blocks, is_blocked), (go_on, resumed)) = (oneshot::channel(), mpsc::channel());
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { take_and_block(&shop, blocks, resumed).await }
    });
    soon("the body", is_blocked).await?;
    soon("closing", shop.locks.close()).await;
    drop(go_on);
    let result = soon("the call", call).await?;
    assert!(matches!(result, Err(Problem::Lock(_))), "{result:?}");
    assert_eq!(shop.writer(1).await?, None);
    soon("a clean pool", shop.pool_is_usable()).await
}

#[zk_lock(path = "/goods/1", timeout = "60s", locks = locks, transactional)]
async fn take_by(locks: &Locks, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    Ok(insert_by(tx, 1, 1).await?)
}

#[zk_lock(path = "/goods/1", timeout = "60s", locks = locks, until_commit = outer)]
async fn take_by_within_a_call(locks: &Locks, outer: &mut Connection) -> Result<(), Problem> {
    take_by(locks, outer).await
}

#[zk_lock(path = "/order", timeout = "none", locks = shop.locks, transactional)]
async fn take_by_and_wait(
    shop: &Shop,
    locks: &Locks,
    joined: oneshot::Sender<()>,
    go_on: oneshot::Receiver<()>,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    take_by_within_a_call(locks, tx).await?;
    let _ = joined.send(());
    let _ = go_on.await;
    Ok(())
}

/// The outer body runs under a different `Locks`, so `close` cannot stop it and must not wait for
/// it.
#[tokio::test]
async fn g13_close_does_not_wait_for_an_outer_body_of_another_handle() -> Outcome {
    let shop = Arc::new(open(1).await?);
    let locks = store(&shop.options()).connect().await?;
    let ((joined, has_joined), (go_on, resumed)) = (oneshot::channel(), oneshot::channel());
    let call = tokio::spawn({
        let (shop, locks) = (shop.clone(), locks.clone());
        async move { take_by_and_wait(&shop, &locks, joined, resumed).await }
    });
    soon("the body", has_joined).await?;
    soon("closing", locks.close()).await;
    assert!(!call.is_finished());
    drop(go_on);
    let result = soon("the call", call).await?;
    assert!(
        matches!(result, Err(Problem::Lock(Error::Lost { reason: LostReason::Closed, .. }))),
        "{result:?}"
    );
    assert_eq!(shop.writer(1).await?, None);
    soon("a clean pool", shop.pool_is_usable()).await
}

/// zklock does not notice the end of the application's transaction, so that end itself must free the lock.
#[tokio::test]
async fn g04_the_applications_transaction_is_joined_only_on_the_postgres_that_stores_the_locks() -> Outcome {
    let shop = open(1).await?;
    let mut outer = shop.pool.begin().await?;
    let result = soon("a call", take_unfenced(&shop, &mut outer, 1, 1)).await;

    if <Database as sqlx::Database>::NAME == "PostgreSQL" && are_locks_in_database() {
        assert!(result.is_ok(), "{result:?}");
        assert_locked(&shop).await;
    } else {
        assert!(matches!(&result, Err(Problem::Lock(Error::Config { .. }))), "{result:?}");
    }

    outer.commit().await?;
    assert_eq!(shop.is_written(1).await?, result.is_ok());
    free(&shop).await
}

/// Closes its `Locks` from inside the body. zklock must notice the lost locks before it commits.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn take_and_close(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    take(shop, tx, 1, 1).await?;
    shop.locks.close().await;
    Ok(())
}

#[tokio::test]
async fn g07_close_rolls_back_a_transaction_and_its_joined_calls() -> Outcome {
    let shop = open(1).await?;
    let result = soon("an answer", take_and_close(&shop)).await;
    let Err(Problem::Lock(error @ Error::Lost { reason: LostReason::Closed, .. })) = &result else {
        panic!("{result:?}")
    };
    assert!(error.is_retryable(), "the rollback is certain: {error}");
    assert_eq!(shop.writer(1).await?, None);
    soon("a clean pool", shop.pool_is_usable()).await
}

pub(super) async fn free(shop: &Shop) -> Outcome {
    for path in ["/order", "/other", "/goods/1", "/goods/2"] {
        queued(&shop.locks, path, 0).await?;
    }
    soon("a clean pool", shop.pool_is_usable()).await
}

/// Writes in its caller's transaction, without declaring that with `transactional`.
#[zk_lock(path = "/goods/1", timeout = "60s", locks = shop.locks, until_commit = outer)]
async fn write_within(
    shop: &Shop,
    outer: &mut Connection,
    order: i64,
    written: oneshot::Sender<()>,
    then: Then,
) -> Result<(), Problem> {
    insert_by(outer, order, 1).await?;
    let _ = written.send(());
    match then {
        Then::Fail => Err(Problem::Own("the body failed")),
        Then::Await => std::future::pending().await,
        _ => Ok(()),
    }
}

#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn write_unmarked(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    // However the inner call ends, its write stays uncommitted in the outer transaction, so its
    // lock must stay held. The next call re-enters that lock.
    for (order, then) in [(1, Then::Return), (2, Then::Fail), (3, Then::Await), (4, Then::Return)] {
        let (written, is_written) = oneshot::channel();
        tokio::select! {
            biased;
            _ = write_within(shop, tx, order, written, then) => {}
            _ = is_written => {}
        }
        assert_locked(shop).await;
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_call_that_is_passed_a_transaction_keeps_its_lock_until_the_commit() -> Outcome {
    let shop = open(1).await?;
    soon("a call", log::checked(write_unmarked(&shop))).await?;
    for order in 1..=4 {
        assert_eq!(shop.writer(order).await?, Some(1));
    }
    free(&shop).await
}

/// The first call of the process joins a transaction without a lock, whose start has not created the fence
/// table.
#[tokio::test]
async fn g02_a_first_call_that_joins_creates_the_fence_table() -> Outcome {
    let shop = open(1).await?;
    let body = async |tx: &mut Connection| take(&shop, tx, 1, 1).await;
    soon("a call", log::checked(shop.locks.transaction(body))).await?;
    assert_eq!(shop.writer(1).await?, Some(1));
    Ok(())
}

zklock_fixtures::also_with_locks_in_database! {
    g10_a_path_may_be_joined_twice
    g04_all_paths_of_a_joined_call_are_held_until_the_commit
    g10_a_deadlock_through_the_lock_of_a_joined_call_is_detected
    g04_a_joined_lock_is_kept_after_its_guard_is_dropped
    g04_a_joined_lock_is_kept_after_its_call_is_dropped
    g05_a_joined_lock_is_released_although_a_spawned_call_still_runs
    g04_releasing_a_joined_lock_does_not_end_the_outer_transaction
    g13_close_does_not_wait_for_a_joined_lock_of_a_blocking_body
    g13_close_does_not_wait_for_an_outer_body_of_another_handle
    g04_the_applications_transaction_is_joined_only_on_the_postgres_that_stores_the_locks
    g07_close_rolls_back_a_transaction_and_its_joined_calls
    g04_a_call_that_is_passed_a_transaction_keeps_its_lock_until_the_commit
    g02_a_first_call_that_joins_creates_the_fence_table
}
