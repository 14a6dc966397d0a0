//! Waiters that are far from their turns leave the server alone, and still get their locks.

use std::time::{Duration, Instant};

use zklock::{
    Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, soon, until};
use zklock_testkit::Proxy;

use super::store::{Store, at, on};

on!(a_distant_waiter_polls_slowly_and_notices_that_all_others_have_left: postgres, mariadb);
async fn a_distant_waiter_polls_slowly_and_notices_that_all_others_have_left(store: Store) -> Outcome {
    // Create the tables, and 100 sessions that count as alive for an hour.
    at(&store.url).await?.close().await;
    store.add_dead(100, 1).await?;
    store.sql("UPDATE zklock_session SET lease = 3600000").await?;

    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).await?;
    let start = Instant::now();
    let requests = proxy.count("COMMIT");
    let waiter = tokio::spawn(locks.mutex("/dead/1").wait(None).acquire());

    // The next waiter would poll at least every 25 ms. A slow machine only makes this take longer.
    until("15 requests", async || requests.seen() >= 15).await?;
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    assert!(!waiter.is_finished());

    store.sql("DELETE FROM zklock_line WHERE ticket < 0").await?;
    soon("the grant", waiter).await??.release().await?;
    Ok(())
}

on!(the_standby_of_a_job_polls_slowly_and_takes_over: postgres, mariadb);
async fn the_standby_of_a_job_polls_slowly_and_takes_over(store: Store) -> Outcome {
    #[zk_lock(path = "/report", locks = locks, once_per = "366d", timeout = "5m")]
    async fn report(locks: &Locks, has_run: &mut bool) -> Result<(), zklock::Error> {
        *has_run = true;
        Ok(())
    }

    let holder = at(&store.url).await?;
    let guard = holder.mutex("/report").acquire().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).await?;

    let measure = async {
        until("the standby to wait", async || holder.inspect("/report").await.unwrap().len() == 2).await?;
        let start = Instant::now();
        let requests = proxy.count("COMMIT");
        until("15 requests", async || requests.seen() >= 15).await?;

        let elapsed = start.elapsed();
        guard.release().await?;
        Outcome::Ok(elapsed)
    };
    let mut has_run = false;
    let (reported, elapsed) = tokio::join!(Box::pin(report(&locks, &mut has_run)), measure);

    reported?;
    assert!(has_run);
    // Any other waiter in this position would poll at least every 25 ms.
    let elapsed = elapsed?;
    assert!(elapsed >= Duration::from_secs(1), "{elapsed:?}");
    Ok(())
}

#[tokio::test]
async fn a_queued_transaction_that_cannot_deadlock_does_not_wait_at_the_fence_row() -> Outcome {
    #[zk_lock(path = "/orders", locks = locks, wait = "5m", until_commit = tx)]
    async fn lock(locks: &Locks, tx: &mut PgConnection) -> Result<(), zklock::Error> {
        Ok(())
    }

    let store = Store::postgres().await?;
    let proxy = Proxy::start(&store.url).await?;
    let pool = PgPool::connect(&proxy.url(&store.url)).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).await?;

    // The first call creates the fence table.
    let mut tx = pool.begin().await?;
    lock(&locks, &mut tx).await?;
    tx.commit().await?;

    let holder = at(&store.url).await?;
    let guard = holder.mutex("/orders").acquire().await?;
    let checks = proxy.count("pg_blocking_pids");
    let watches = proxy.count("zklock.watched");

    let mut tx = pool.begin().await?;
    let release = async {
        until("three checks for a deadlock", async || checks.seen() >= 3).await?;
        Outcome::Ok(guard.release().await?)
    };
    let (locked, released) = tokio::join!(Box::pin(lock(&locks, &mut tx)), release);

    locked?;
    released?;
    assert_eq!(watches.seen(), 0);
    Ok(())
}
