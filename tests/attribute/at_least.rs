//! `at_least` inside and around transactions.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{Outcome, with_long_limits};

#[zk_lock(path = "/sms", wait = "0s", at_least = 1h)]
async fn send(outbox: Outbox<'_>) -> Result<(), Error> {
    let Outbox(_connection) = outbox;
    Ok(())
}

/// An argument that makes the enclosing transaction keep the lock.
struct Outbox<'a>(&'a mut SqliteConnection);

#[zk_lock(path = "/order", transactional)]
async fn send_twice(#[tx] tx: &mut SqliteConnection) -> Result<(), Error> {
    send(Outbox(tx)).await?;
    let second = send(Outbox(tx)).await;
    assert!(matches!(second, Err(Error::Busy { .. })), "{second:?}");
    Ok(())
}

#[zk_lock(path = "/order", wait = "0s", at_least = "1h", ignore_transactions)]
async fn job() -> Result<(), Error> {
    send_twice().await
}

async fn connect() -> Outcome<(Locks, SqlitePool)> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    Ok((with_long_limits("memory:").pool(pool.clone()).await?, pool))
}

#[tokio::test]
async fn the_period_outlasts_inner_and_outer_transactions() -> Outcome {
    let (locks, _) = connect().await?;
    locks.scope(job()).await?;
    for path in ["/order", "/sms"] {
        assert!(locks.mutex(path).try_acquire().await?.is_none(), "{path}");
    }
    Ok(())
}

#[tokio::test]
async fn a_lock_that_ends_with_its_transaction_refuses_the_option() -> Outcome {
    let (locks, pool) = connect().await?;
    let lock = || locks.mutex("/a").at_least(Duration::from_hours(1));
    let body = async |_: &mut SqliteConnection| Ok::<_, Error>(());
    for result in [
        lock().transaction(body).await,
        lock().transaction_on(&pool, body).await,
        lock().once("job", "key").run(&pool, body).await,
        lock().until_commit(&mut pool.begin().await?).await.map(drop),
    ] {
        assert!(
            matches!(&result, Err(Error::Config { reason, .. }) if reason.contains("`once` and `keep`")),
            "{result:?}"
        );
    }
    assert!(lock().try_acquire().await?.is_some());
    Ok(())
}
