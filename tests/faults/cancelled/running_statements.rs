//! The statement of a dropped call ends before its lock is released, whatever the body has done to its connection.

use anyhow::Result;
use zklock::{
    Locks,
    sqlx::{Executor as _, MySqlConnection},
    zk_lock,
};
use zklock_fixtures::{
    mariadb::{database, eventually, pool_with, sql},
    with_long_limits,
};

#[zk_lock(path = "/orders/1", locks = locks, transactional)]
async fn run(locks: &Locks, statements: &'static str, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    tx.execute(statements).await?;
    Ok(())
}

/// The body frees its named locks, and its COMMIT frees the fence row, so only the connection id can find it.
#[tokio::test(flavor = "multi_thread")]
async fn g05_a_dropped_call_writes_nothing_under_the_next_holder() -> Result<()> {
    let url = database().await?;
    sql(&url, "CREATE TABLE payments (cents int)").await?;
    let locks = with_long_limits("memory:").pool(pool_with(&url, "DO 0").await?).await?;
    run(&locks, "DO 0").await?;

    let running =
        "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'INSERT%SLEEP%'";
    let is_running = async || anyhow::Ok(!sql(&url, running).await?.is_empty());
    tokio::select! {
        ran = run(&locks, "DO RELEASE_ALL_LOCKS(); COMMIT; INSERT INTO payments SELECT SLEEP(20)") => {
            panic!("the call has ended: {ran:?}")
        }
        seen = eventually(async || Ok(is_running().await?.then_some(()))) => seen?,
    }

    let _next = locks.mutex("/orders/1").acquire().await?;
    let at_grant = sql(&url, "SELECT count(*) FROM payments").await?;
    eventually(async || Ok((!is_running().await?).then_some(()))).await?;
    assert_eq!(sql(&url, "SELECT count(*) FROM payments").await?, at_grant);
    Ok(())
}
