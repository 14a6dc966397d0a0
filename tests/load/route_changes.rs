//! A process keeps choosing between transaction locks and the queue by what it has seen lately.

use anyhow::Result;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, with_long_limits};
use zklock_testkit::{Postgres, Proxy, wait_until};

/// Returns whether the call has a transaction lock.
#[zk_lock(path = "/stock", fair = false, locks = locks, transactional)]
async fn count_stock(locks: &Locks, #[tx] tx: &mut PgConnection) -> Result<bool> {
    Ok(sqlx::query_scalar("SELECT current_setting('application_name') LIKE 'zk:%'").fetch_one(tx).await?)
}

async fn gets_a_transaction_lock(locks: &Locks) -> Result<()> {
    Ok(wait_until(PATIENCE, "a transaction lock", async || matches!(count_stock(locks).await, Ok(true)))
        .await?)
}

#[tokio::test]
async fn calls_stop_holding_back_for_a_queue_that_never_drains() -> Result<()> {
    let url = Postgres::shared().await?.create_database("routes").await?;
    let proxy = Proxy::start(&url).await?;
    let locks = with_long_limits(&url).pool(PgPool::connect(&proxy.url(&url)).await?).await?;
    let other = with_long_limits(&url).await?;
    gets_a_transaction_lock(&locks).await?;
    let joins_at_once = async || {
        let guard = other.mutex("/stock").fair(false).acquire().await.unwrap();
        let attempts = proxy.count("zklock_begin_v3(");
        let (counted, attempts) = tokio::join!(count_stock(&locks), async {
            let is_queued = async || other.inspect("/stock").await.unwrap().len() == 2;
            wait_until(PATIENCE, "the queue entry", is_queued).await.unwrap();
            let attempts = attempts.seen();
            drop(guard);
            attempts
        });
        !counted.unwrap() && attempts == 1
    };
    wait_until(PATIENCE, "a call with one attempt", joins_at_once).await?;
    gets_a_transaction_lock(&locks).await
}

#[tokio::test]
async fn transaction_locks_come_back_after_the_pool_has_met_a_standby() -> Result<()> {
    let primary = Postgres::start().await?;
    let url = primary.create_database("routes").await?;
    let name = Proxy::start(&url).await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&name.url(&url)).await?;
    let locks = with_long_limits(&url).pool(pool.clone()).await?;
    gets_a_transaction_lock(&locks).await?;
    let standby = Postgres::builder().standby_of(&primary.url()).start().await?;
    name.redirect(&standby.url());
    name.cut();
    drop(pool.acquire().await?);
    assert!(count_stock(&locks).await.is_err());
    name.redirect(&primary.url());
    name.cut();
    gets_a_transaction_lock(&locks).await
}
