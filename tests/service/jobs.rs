//! The recipes of the guide on jobs.

use anyhow::Result;
use zklock::{
    Guard, Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, empty};

#[zk_lock(path = "/job", once = "{number}", timeout = "1m", transactional)]
async fn batch(number: u32, #[tx] _tx: &mut PgConnection) -> Result<()> {
    Ok(())
}

#[zk_lock(path = "/job", timeout = "1m")]
async fn import(#[guard] guard: &Guard) -> Result<()> {
    for number in 0..3 {
        batch(number).await?;
        guard.extend(PATIENCE)?;
    }
    Ok(())
}

#[tokio::test]
async fn an_import_extends_its_lock_between_transactions() -> Result<()> {
    Locks::database(PgPool::connect(&empty::postgres().await?.0).await?).await?.scope(import()).await
}

#[tokio::test]
async fn a_standby_that_has_got_the_lock_runs_its_job_during_the_shutdown() -> Result<()> {
    let locks = Locks::database(PgPool::connect(&empty::postgres().await?.0).await?).await?;
    let guard = locks.mutex("/job").timeout(2 * PATIENCE).acquire().await?;
    let job = locks.scope(async move { guard.run(batch(1)).await? });
    let (is_clean, result) = tokio::join!(biased; locks.shutdown(PATIENCE), job);
    assert!(is_clean);
    result
}
