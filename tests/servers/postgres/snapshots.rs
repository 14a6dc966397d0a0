//! The cursor that forbids a body's COMMIT keeps a snapshot, so calls that may only read do without it.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, Executor as _, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, patient, soon, with_long_limits};
use zklock_testkit::{Postgres, wait_until};

use super::{Outcome, database, pooled};

const BUILD_INDEX: &str = "CREATE INDEX CONCURRENTLY ON orders (id)";

/// Returns whether the idle transaction `tx` keeps a snapshot, as a connection of `observer` sees it.
async fn has_snapshot(observer: &PgPool, tx: &mut PgConnection) -> Outcome<bool> {
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(tx).await?;
    let has_xmin = "SELECT backend_xmin IS NOT NULL FROM pg_stat_activity WHERE pid = $1";
    Ok(sqlx::query_scalar(has_xmin).bind(pid).fetch_one(observer).await?)
}

#[zk_lock(path = "/prices", read, locks = locks, transactional(unfenced))]
async fn reader(locks: &Locks, observer: &PgPool, #[tx] tx: &mut PgConnection) -> Outcome<bool> {
    has_snapshot(observer, tx).await
}

#[zk_lock(path = "/exports", permits = 3, locks = locks, transactional(unfenced))]
async fn permit_holder(locks: &Locks, observer: &PgPool, #[tx] tx: &mut PgConnection) -> Outcome<bool> {
    has_snapshot(observer, tx).await
}

#[zk_lock(path = "/reports", locks = locks, transactional(unfenced))]
async fn exclusive(locks: &Locks, observer: &PgPool, #[tx] tx: &mut PgConnection) -> Outcome<bool> {
    has_snapshot(observer, tx).await
}

#[tokio::test]
async fn only_a_reader_keeps_no_snapshot() -> Outcome {
    let (_, url) = database().await?;
    let observer = PgPool::connect(&url).await?;
    for pool in [observer.clone(), pooled(&url).await?] {
        let locks = with_long_limits(&url).pool(pool).await?;

        assert!(!reader(&locks, &observer).await?);
        assert!(permit_holder(&locks, &observer).await?);
        assert!(exclusive(&locks, &observer).await?);
    }
    Ok(())
}

#[tokio::test]
async fn no_call_keeps_a_snapshot_on_a_standby() -> Outcome {
    let server = Postgres::start().await?;
    let url = server.url();
    std::fs::write(server.sql(&url, "SHOW data_directory").await? + "/standby.signal", "")?;
    server.restart().await?;
    let standby = PgPool::connect(&url).await?;
    let locks = patient("memory:").pool(standby.clone()).await?;

    assert!(!permit_holder(&locks, &standby).await?);
    assert!(!exclusive(&locks, &standby).await?);

    server.sql(&url, "SELECT pg_promote()").await?;
    assert!(exclusive(&locks, &standby).await?);
    Ok(())
}

/// The index waits for the snapshot of a call that never touches its table.
#[tokio::test]
async fn an_overrun_mentions_the_pool_when_an_index_waits_for_its_call() -> Outcome {
    #[zk_lock(path = "/migrations", locks = locks, timeout = timeout, transactional)]
    async fn migrate(
        locks: &Locks,
        pool: &PgPool,
        timeout: Duration,
        #[tx] _tx: &mut PgConnection,
    ) -> Outcome {
        Ok(pool.execute(BUILD_INDEX).await.map(drop)?)
    }

    #[zk_lock(path = "/migrations", locks = locks)]
    async fn migrate_as_advised(locks: &Locks, pool: &PgPool) -> Outcome {
        Ok(pool.execute(BUILD_INDEX).await.map(drop)?)
    }

    let (_, url) = database().await?;
    let pool = PgPool::connect(&url).await?;
    pool.execute("CREATE TABLE orders (id int)").await?;
    let locks = with_long_limits(&url).pool(pool.clone()).await?;

    // On a slow machine, the `timeout` can elapse before the body has sent its statement.
    let indexes = "SELECT FROM pg_index WHERE indrelid = 'orders'::regclass";
    let mut timeout = Duration::from_secs(1);
    let error: Error = loop {
        let error = Box::pin(migrate(&locks, &pool, timeout)).await.unwrap_err();
        if pool.fetch_optional(indexes).await?.is_some() {
            break error.downcast()?;
        }
        timeout *= 2;
    };
    assert!(matches!(error, Error::Overrun { .. }), "{error}");
    assert!(error.to_string().contains("a statement through the pool"), "{error}");

    // The server continues to build the first index, and a second one could deadlock with it.
    let builds = "SELECT FROM pg_stat_progress_create_index WHERE datname = current_database()";
    let is_built = async || pool.fetch_all(builds).await.is_ok_and(|builds| builds.is_empty());
    wait_until(PATIENCE, "the first index", is_built).await?;
    soon("the second index", migrate_as_advised(&locks, &pool)).await
}
