//! Today's code on a PostgreSQL database that has only a released function, and may not be migrated.

use tokio::time::timeout;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_testkit::Proxy;

use crate::{
    dump::Dump,
    support::{Outcome, SOON, postgres},
    versions::Refused,
};

#[tokio::test]
async fn the_released_function_still_takes_transaction_locks() -> Outcome {
    let database = postgres().await?;
    Dump::of("16cb9a2", "postgres").restore_database(&database).await?;
    let pool = PgPool::connect(&database).await?;
    assert_eq!(functions(&pool).await?, ["zklock_begin_v1"]);

    let locks = Locks::database(pool.clone()).migrate(false).default_timeout(SOON).await?;
    // On a slow machine a call may fall back to a queue entry, so repeat it until it does not.
    timeout(SOON, async {
        while one_path(&locks).await? > 0 {}
        Outcome::Ok(())
    })
    .await??;
    // The released function takes only one lock, so a list waits in the queue.
    assert!(two_paths(&locks).await? >= 2);

    assert_eq!(functions(&pool).await?, ["zklock_begin_v1"]);
    locks.close().await;
    Ok(())
}

#[tokio::test]
async fn g04_now_follows_the_lock_with_a_released_function() -> Outcome {
    timeout(SOON, now_follows_the_lock("16cb9a2", "zklock_begin_v1(")).await??;
    timeout(SOON, now_follows_the_lock("16f22fa", "zklock_begin_v2(")).await?
}

/// Delays the `call` of the function, which comes after BEGIN. Another holder could commit meanwhile.
async fn now_follows_the_lock(release: &str, call: &'static str) -> Outcome {
    let database = postgres().await?;
    Dump::of(release, "postgres").restore_database(&database).await?;
    let direct = PgPool::connect(&database).await?;
    let proxy = Proxy::start(&database).await?;
    let pool = PgPool::connect(&proxy.url(&database)).await?;
    let locks = Locks::database(pool).migrate(false).default_timeout(SOON).await?;
    // On a slow machine a call may fall back to a queue entry, so repeat it until it does not.
    loop {
        let delayed = proxy.hold_request(call, 1);
        let (began, before_the_lock) =
            tokio::try_join!(async { Outcome::Ok(start_time(&locks).await?) }, async {
                delayed.fired().await?;
                let now = sqlx::query_scalar::<_, i64>(NOW).fetch_one(&direct).await;
                delayed.release();
                Ok(now?)
            })?;
        if let Some(began) = began {
            assert!(began > before_the_lock);
            return Ok(());
        }
    }
}

const NOW: &str = "SELECT (extract(epoch FROM now()) * 1000000)::int8";

/// Returns `now()` in microseconds, if the call has a transaction lock.
#[zk_lock(path = "/one", locks = locks, transactional)]
async fn start_time(locks: &Locks, #[tx] tx: &mut PgConnection) -> Result<Option<i64>, Refused> {
    let now = sqlx::query_scalar(NOW).fetch_one(&mut *tx).await?;
    Ok((queue_entries(tx).await? == 0).then_some(now))
}

#[zk_lock(path = "/one", locks = locks, transactional)]
async fn one_path(locks: &Locks, #[tx] tx: &mut PgConnection) -> Result<i64, Refused> {
    queue_entries(tx).await
}

#[zk_lock(path = ["/two/a", "/two/b"], locks = locks, transactional)]
async fn two_paths(locks: &Locks, #[tx] tx: &mut PgConnection) -> Result<i64, Refused> {
    queue_entries(tx).await
}

async fn queue_entries(tx: &mut PgConnection) -> Result<i64, Refused> {
    Ok(sqlx::query_scalar("SELECT count(*) FROM zklock_line").fetch_one(tx).await?)
}

async fn functions(pool: &PgPool) -> sqlx::Result<Vec<String>> {
    sqlx::query_scalar("SELECT proname::text FROM pg_proc WHERE proname LIKE 'zklock%'").fetch_all(pool).await
}
