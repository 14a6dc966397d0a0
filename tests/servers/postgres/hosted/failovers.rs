//! A connection to the wrong server costs at most one retryable error.

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, log};
use zklock_testkit::{Direction, Postgres, Proxy, wait_until};

use super::{connect, database, error_after_begin, error_of, in_memory, touch};

#[tokio::test]
async fn connections_to_a_standby_leave_the_pool() -> Result<()> {
    let primary = Postgres::start().await?;
    let name = Proxy::start(primary.url()).await?;
    let pool = PgPool::connect(&name.url(&primary.url())).await?;
    let stored = connect(&pool).await?;
    let other =
        zklock_fixtures::with_long_limits(&primary.url()).pool(pool.clone()).transaction_locks(false).await?;
    touch(&stored, 0, PATIENCE).await?;
    touch(&other, 1, PATIENCE).await?;
    let standby = Postgres::builder().standby_of(&primary.url()).start().await?;
    for (id, locks) in [(0, &stored), (1, &other)] {
        name.redirect(&standby.url());
        let wanted = pool.size() + 3;
        let mut connections = Vec::new();
        for _ in 0..wanted.min(10) {
            connections.push(pool.acquire().await?);
        }
        name.redirect(&primary.url());
        drop(connections);
        let mut errors = 0;
        for _ in 0..40 {
            if let failed @ Err(_) = touch(locks, id, PATIENCE).await {
                assert!(error_of(failed).is_retryable());
                errors += 1;
            }
        }
        assert!(errors <= wanted, "{errors} errors for at most {wanted} connections");
    }
    let has_transaction_lock = async || touch(&stored, 0, PATIENCE).await.is_ok_and(|has| has);
    Ok(wait_until(PATIENCE, "a transaction lock", has_transaction_lock).await?)
}

#[zk_lock(path = "/unfenced", locks = locks, transactional(unfenced))]
async fn run_unfenced(locks: &Locks, body: &'static str, #[tx] tx: &mut PgConnection) -> Result<()> {
    sqlx::raw_sql(body).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_failed_unfenced_call_closes_its_read_only_connection() -> Result<()> {
    let (url, _) = database(Postgres::shared().await?, "CREATE TABLE orders ()").await?;
    let locks = in_memory(&PgPoolOptions::new().max_connections(1).connect(&url).await?).await?;
    run_unfenced(&locks, "SET default_transaction_read_only = on").await?;
    run_unfenced(&locks, "SELECT FROM orders").await?;
    assert!(run_unfenced(&locks, "DELETE FROM orders").await.is_err());
    run_unfenced(&locks, "DELETE FROM orders").await
}

#[zk_lock(
    path = "/payments",
    once(name = "pay", skip(timeout, fault)),
    locks = locks,
    timeout = timeout,
    transactional
)]
async fn pay(locks: &Locks, timeout: Duration, fault: impl Fn(), #[tx] tx: &mut PgConnection) -> Result<()> {
    fault();
    sqlx::raw_sql("SELECT 1").execute(tx).await?;
    std::future::pending().await
}

#[zk_lock(
    path = "/payments",
    once(name = "pay_until_cut", skip(timeout, proxy)),
    locks = locks,
    timeout = timeout,
    transactional
)]
async fn pay_until_cut(
    locks: &Locks,
    timeout: Duration,
    proxy: &Proxy,
    #[tx] _tx: &mut PgConnection,
) -> Result<()> {
    proxy.cut();
    std::future::pending().await
}

#[tokio::test]
async fn g14_an_overrun_with_a_key_is_retryable_if_its_outcome_is_unknown() -> Result<()> {
    let (old, new) = (Postgres::start().await?, Postgres::shared().await?);
    let name = Proxy::start(old.url()).await?;
    let locks = in_memory(&PgPool::connect(&name.url(&old.url())).await?).await?;
    let error = error_after_begin(async |timeout| pay(&locks, timeout, || {}).await).await;
    assert!(matches!(error, Error::Overrun { .. }), "{error}");
    assert!(error.is_retryable(), "{error}");
    assert!(error.to_string().contains("through the pool"), "{error}");

    // The server ends the transaction of a paused process in the same way, so no rollback can be confirmed.
    let error = error_after_begin(async |timeout| pay_until_cut(&locks, timeout, &name).await).await;
    assert!(matches!(error, Error::Overrun { rolled_back: false, .. }) && error.is_retryable(), "{error}");

    let fail_over = || {
        old.pause().unwrap();
        name.redirect(&new.url());
    };
    let error = error_after_begin(async |timeout| pay(&locks, timeout, fail_over).await).await;
    assert!(matches!(error, Error::Overrun { rolled_back: false, .. }) && error.is_retryable(), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_dead_connection_is_not_blamed_on_the_size_of_the_pool() -> Result<()> {
    for is_tested in [true, false] {
        let (url, _) = database(Postgres::shared().await?, "").await?;
        let old = Proxy::start(&url).await?;
        let pool = PgPoolOptions::new().test_before_acquire(is_tested).connect(&old.url(&url)).await?;
        let locks = in_memory(&pool).await?;
        wait_until(PATIENCE, "an idle connection", async || pool.num_idle() == 1).await?;
        old.black_hole(Direction::Both);
        pool.set_connect_options(url.parse()?);
        let error = error_of(touch(&locks, 0, Duration::from_secs(1)).await);
        assert!(error.is_retryable() && !error.to_string().contains("no free connection"), "{error}");
        touch(&locks, 0, PATIENCE).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_extension_for_several_writers_is_reported() -> Result<()> {
    log::start();
    // Only the name of the extension matters, so this test renames one that every database has.
    let (url, _) = database(Postgres::shared().await?, "UPDATE pg_extension SET extname = 'spock'").await?;
    connect(&PgPool::connect(&url).await?).await?;
    assert!(!log::lines_with(&["several writers", "spock"]).is_empty());
    Ok(())
}
