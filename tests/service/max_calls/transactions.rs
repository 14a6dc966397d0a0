//! `max_calls` with each form of transactional call.

use std::{
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    task::{Context, Poll, Waker},
};

use tokio::sync::oneshot;
use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Events, Outcome, empty, expect_that, in_time};

use super::{assert_refused, limited};

#[zk_lock(path = "/wallet", once(name = "own", key = "{key}"), retry = 3, locks = locks, transactional)]
async fn own(locks: &Locks, key: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/wallet", locks = locks, transactional)]
async fn joined(locks: &Locks, #[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn a_refusal_is_not_retried_and_leaves_the_transaction_usable() -> Outcome {
    let (url, _owner) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let events = Events::default();
    let locks = limited(&url, 1).pool(pool.clone()).observer(events.clone()).await?;
    own(&locks, 1).await?;

    let guard = locks.mutex("/b").acquire().await?;
    let mut tx = pool.begin().await?;
    assert_refused(own(&locks, 2).await);
    assert_refused(locks.mutex("/wallet").transaction(async |_: &mut PgConnection| Ok(())).await);
    assert_refused(joined(&locks, &mut tx).await);
    assert_refused(locks.mutex("/wallet").until_commit(&mut tx).await);
    assert_eq!(events.count("waited and overloaded"), 4);

    drop(guard);
    locks.mutex("/wallet").until_commit(&mut tx).await?;
    joined(&locks, &mut tx).await?;
    tx.commit().await?;
    Ok(own(&locks, 2).await?)
}

#[tokio::test]
async fn a_transaction_locks_its_crowded_path_again() -> Outcome {
    let (url, _owner) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let events = Events::default();
    let locks = limited(&url, 4).pool(pool.clone()).observer(events.clone()).await?;
    own(&locks, 0).await?;
    let spawn = |key| {
        let locks = locks.clone();
        tokio::spawn(async move { own(&locks, key).await })
    };

    let mut tx = pool.begin().await?;
    locks.mutex("/wallet").until_commit(&mut tx).await?;
    events.take();
    let waiters = [spawn(1), spawn(2)];
    expect_that("the calls to be admitted", || events.count("requested /wallet") == 2).await;
    assert_refused(spawn(3).await?);

    joined(&locks, &mut tx).await?;
    let _last_permits = (locks.mutex("/b").acquire().await?, locks.mutex("/c").acquire().await?);
    assert_refused(own(&locks, 3).await);
    assert_refused(locks.mutex("/d").until_commit(&mut tx).await);
    locks.mutex("/wallet").until_commit(&mut tx).await?;
    tx.commit().await?;
    for waiter in waiters {
        waiter.await??;
    }
    Ok(())
}

#[zk_lock(path = "/wallet", retry = 2, locks = locks, transactional)]
async fn conflict_twice(locks: &Locks, attempts: &AtomicU32, #[tx] tx: &mut PgConnection) -> Outcome {
    if attempts.fetch_add(1, Relaxed) < 2 {
        sqlx::raw_sql("DO $$ BEGIN RAISE serialization_failure; END $$").execute(tx).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_call_keeps_its_permit_between_its_attempts() -> Outcome {
    let (url, _owner) = empty::postgres().await?;
    let locks = limited("memory:", 1).pool(PgPool::connect(&url).await?).await?;
    let attempts = AtomicU32::new(0);

    let mut call = pin!(conflict_twice(&locks, &attempts));
    poll_fn(|context| {
        let polled = call.as_mut().poll(context);
        let rival = pin!(locks.mutex("/b").acquire()).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(matches!(rival, Poll::Ready(Err(Error::Overloaded { .. }))), polled.is_pending());
        polled
    })
    .await?;
    assert_eq!(attempts.load(Relaxed), 3);
    Ok(())
}

#[tokio::test]
async fn work_after_the_commit_is_neither_refused_nor_counted() -> Outcome {
    let (url, _owner) = empty::postgres().await?;
    let locks = limited("memory:", 1).pool(PgPool::connect(&url).await?).await?;
    let (start, started) = oneshot::channel::<()>();
    let (finish, finished) = oneshot::channel();
    let receipt = locks.mutex("/receipt");
    let work = async move {
        started.await.unwrap();
        finish.send(receipt.acquire().await).unwrap();
        Ok::<_, Error>(())
    };
    locks
        .mutex("/wallet")
        .transaction(async |tx: &mut PgConnection| zklock::after_commit(tx, work).await)
        .await?;

    let _guard = locks.mutex("/b").acquire().await?;
    start.send(()).unwrap();
    assert!(in_time(finished).await?.is_ok());
    Ok(())
}
