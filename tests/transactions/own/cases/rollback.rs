use std::sync::Arc;

use tokio::sync::oneshot;
use zklock::{Error, Locks, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, Problem, TryUntilAnswered, queued,
    shop::{Then, insert_by, writer},
    soon,
};

use super::{
    Connection, LONG, Shop, WRITES_SIDE_BY_SIDE,
    writable::is_writable_at_once,
    writers::{open, write, write_and_signal},
};

#[tokio::test]
async fn g12_a_body_that_succeeds_is_committed() -> Outcome {
    let shop = open(1).await?;
    assert_eq!(soon("a call", write(&shop, 1, 5, Then::Return)).await?, 0);
    assert_eq!(shop.writer(1).await?, Some(5));
    free_and_clean(&shop).await
}

#[tokio::test]
async fn g05_an_error_is_rolled_back() -> Outcome {
    let shop = open(1).await?;
    let result = soon("a call", write(&shop, 1, 5, Then::Fail)).await;
    assert!(matches!(result, Err(Problem::Own("the body failed"))), "{result:?}");
    assert_eq!(shop.writer(1).await?, None);
    free_and_clean(&shop).await
}

#[tokio::test]
async fn g05_a_panic_is_rolled_back() -> Outcome {
    let shop = Arc::new(open(1).await?);
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { write(&shop, 1, 5, Then::Panic).await }
    });
    assert!(soon("a panic", call).await.is_err_and(|error| error.is_panic()));
    free_and_clean(&shop).await?;
    assert_eq!(shop.writer(1).await?, None);
    Ok(())
}

#[tokio::test]
async fn g05_a_dropped_future_is_rolled_back() -> Outcome {
    for then in [Then::Await, Then::Run(LONG)] {
        let shop = Arc::new(open(1).await?);
        let (written, is_written) = oneshot::channel();
        let call = tokio::spawn({
            let shop = shop.clone();
            async move { write_and_signal(&shop, 1, 5, written, then).await }
        });
        soon("the write", is_written).await?;
        call.abort();
        // The next holder must find the write rolled back.
        let guard = soon("the lock", shop.locks.mutex("/orders").acquire()).await?;
        assert_eq!(shop.writer(1).await?, None);
        is_writable_at_once(&shop, 1).await??;
        guard.release().await?;
        free_and_clean(&shop).await?;
    }
    Ok(())
}

#[zk_lock(path = "/orders", timeout = "60s", locks = shop.locks, transactional)]
async fn swallow(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert_by(tx, 1, 5).await?;
    // This INSERT fails with a duplicate key, and the body swallows the error.
    assert!(insert_by(tx, 1, 6).await.is_err());
    Ok(())
}

#[tokio::test]
async fn g12_an_ignored_database_error_causes_no_false_commit() -> Outcome {
    let shop = open(1).await?;
    match soon("a call", swallow(&shop)).await {
        // MariaDB and SQLite roll back only the failed statement, so the commit succeeds.
        Ok(()) => assert_eq!(shop.writer(1).await?, Some(5)),
        Err(Problem::Lock(error @ (Error::NotCommitted { .. } | Error::TransactionEnded { .. }))) => {
            assert_eq!(shop.writer(1).await?, None);
            assert!(!error.is_retryable() && error.http_status() == 500, "{error}");
        }
        Err(problem) => return Err(problem.into()),
    }
    free_and_clean(&shop).await
}

#[zk_lock(path = "/orders", timeout = "60s", locks = shop.locks, transactional)]
async fn end_it_by_hand(shop: &Shop, end: &'static str, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert_by(tx, 1, 5).await?;
    sqlx::query(end).execute(&mut *tx).await?;
    Ok(())
}

#[tokio::test]
async fn g12_a_transaction_that_the_body_ended_is_not_reported_as_committed() -> Outcome {
    let shop = open(1).await?;
    let result = soon("a call", end_it_by_hand(&shop, "ROLLBACK")).await;
    assert!(matches!(result, Err(Problem::Lock(Error::TransactionEnded { .. }))), "{result:?}");
    assert_eq!(shop.writer(1).await?, None);
    free_and_clean(&shop).await
}

#[zk_lock(path = "/inner", timeout = "60s", locks = shop.locks, transactional)]
async fn inner(shop: &Shop, id: i64, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    Ok(insert_by(tx, id, 1).await?)
}

#[zk_lock(path = "/inner", timeout = "60s", locks = shop.locks, transactional(requires_new))]
async fn inner_new(shop: &Shop, id: i64, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    Ok(insert_by(tx, id, 1).await?)
}

#[zk_lock(path = "/inner", timeout = "60s", locks = locks, transactional)]
async fn inner_joined(
    locks: &Locks,
    id: i64,
    fail: bool,
    #[tx(join)] tx: &mut Connection,
) -> Result<(), Problem> {
    insert_by(tx, id, 1).await?;
    if fail { Err(Problem::Own("the inner one failed")) } else { Ok(()) }
}

#[zk_lock(path = "/outer", timeout = "60s", locks = shop.locks, transactional)]
async fn swallow_after_another(shop: &Shop, other: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    inner(other, 2).await?;
    insert_by(tx, 1, 5).await?;
    assert!(insert_by(tx, 1, 6).await.is_err());
    Ok(())
}

/// The inner call has committed its own transaction, so the outer call's error must not be
/// retryable.
#[tokio::test]
async fn g12_a_failed_commit_is_not_retryable_after_an_inner_call_has_committed() -> Outcome {
    let (shop, other) = (open(1).await?, open(1).await?);
    match soon("a call", swallow_after_another(&shop, &other)).await {
        // MariaDB and SQLite roll back only the failed statement, so the commit succeeds.
        Ok(()) => assert_eq!(shop.writer(1).await?, Some(5)),
        Err(Problem::Lock(error @ Error::NotCommitted { rolled_back: false, .. })) => {
            assert!(!error.is_retryable());
            assert_eq!(shop.writer(1).await?, None);
        }
        Err(problem) => return Err(problem.into()),
    }
    assert_eq!(other.writer(2).await?, Some(1));
    free_and_clean(&shop).await
}

#[derive(Clone, Copy)]
enum Inner {
    Plain,
    New,
    Joined { fails: bool },
}

#[zk_lock(path = "/outer", timeout = "60s", locks = shop.locks, transactional(isolation = "read committed"))]
async fn outer(shop: &Shop, how: Inner, fail: bool, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert_by(tx, 1, 1).await?;
    match how {
        Inner::Plain => inner(shop, 2).await?,
        Inner::New => inner_new(shop, 2).await?,
        Inner::Joined { fails } => {
            let joined = inner_joined(&shop.locks, 2, fails, &mut *tx).await;
            assert_eq!(joined.is_err(), fails, "{joined:?}");
            // The outer call sees the inner write only if the inner call succeeded. In that case
            // the inner lock stays held until the commit.
            assert_eq!(writer(tx, 2).await?.is_some(), !fails);
            if !fails {
                let tried =
                    tokio::spawn(shop.locks.mutex("/inner").ignore_transactions().try_until_answered());
                assert!(matches!(tried.await, Ok(Ok(None))), "the lock of what is not committed yet is free");
            }
        }
    }
    if fail { Err(Problem::Own("the outer one failed")) } else { Ok(()) }
}

#[tokio::test]
async fn a_transaction_inside_another_on_the_same_pool_is_refused() -> Outcome {
    let shop = open(1).await?;
    let result = soon("a refusal", outer(&shop, Inner::Plain, false)).await;
    let Err(Problem::Lock(Error::NestedTransaction { outer, .. })) = &result else { panic!("{result:?}") };
    assert!(outer.ends_with("outer"), "{outer}");
    assert_eq!((shop.writer(1).await?, shop.writer(2).await?), (None, None));
    free_and_clean(&shop).await
}

#[tokio::test]
async fn an_inner_transaction_may_join() -> Outcome {
    let shop = open(1).await?;
    for (fails, outer_fails) in [(true, true), (false, true), (true, false)] {
        let result = soon("a call", outer(&shop, Inner::Joined { fails }, outer_fails)).await;
        assert_eq!(result.is_err(), outer_fails, "{result:?}");
        assert_eq!(shop.writer(1).await?.is_some(), !outer_fails);
        assert_eq!(shop.writer(2).await?, None);
        free_and_clean(&shop).await?;
    }
    let shop = open(1).await?;
    soon("a call", outer(&shop, Inner::Joined { fails: false }, false)).await?;
    assert_eq!((shop.writer(1).await?, shop.writer(2).await?), (Some(1), Some(1)));
    free_and_clean(&shop).await
}

#[tokio::test]
async fn an_inner_call_may_begin_a_separate_transaction() -> Outcome {
    let shop = open(2).await?;
    if !WRITES_SIDE_BY_SIDE {
        // SQLite allows one writer, so the inner and the outer transaction would wait for each
        // other.
        let result = soon("a refusal", outer(&shop, Inner::New, false)).await;
        assert!(matches!(result, Err(Problem::Lock(Error::NestedTransaction { .. }))), "{result:?}");
        assert_eq!((shop.writer(1).await?, shop.writer(2).await?), (None, None));
        return free_and_clean(&shop).await;
    }
    let result = soon("a call", outer(&shop, Inner::New, true)).await;
    assert!(matches!(result, Err(Problem::Own("the outer one failed"))), "{result:?}");
    assert_eq!((shop.writer(1).await?, shop.writer(2).await?), (None, Some(1)));
    free_and_clean(&shop).await
}

/// Checks that all queues are empty and that the pool is usable.
async fn free_and_clean(shop: &Shop) -> Outcome {
    for path in ["/orders", "/outer", "/inner"] {
        queued(&shop.locks, path, 0).await?;
    }
    soon("a clean pool", shop.pool_is_usable()).await
}

zklock_fixtures::also_with_locks_in_database! {
    g12_a_body_that_succeeds_is_committed
    g05_an_error_is_rolled_back
    g05_a_panic_is_rolled_back
    g05_a_dropped_future_is_rolled_back
    g12_an_ignored_database_error_causes_no_false_commit
    g12_a_transaction_that_the_body_ended_is_not_reported_as_committed
    g12_a_failed_commit_is_not_retryable_after_an_inner_call_has_committed
    a_transaction_inside_another_on_the_same_pool_is_refused
    an_inner_transaction_may_join
    an_inner_call_may_begin_a_separate_transaction
}
