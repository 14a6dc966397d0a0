//! Every store lets a transactional job be repeated.

use anyhow::{Result, ensure};
use zklock::{
    Locks,
    sqlx::{self, SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{Outcome, World, empty, on_every_store};

use super::{LEDGER, entries, insert};
use crate::schedule::reset;

on_every_store!(g14_a_job_is_repeated_until_it_commits_and_not_after_a_reset);

#[zk_lock(
    path = "/job",
    once_per = "366d",
    timeout = "1m",
    locks = locks,
    skip(succeeds),
    transactional(pool = pool)
)]
async fn job(
    locks: &Locks,
    pool: &SqlitePool,
    succeeds: bool,
    #[tx] tx: &mut SqliteConnection,
) -> Result<()> {
    insert("paid").execute(tx).await?;
    ensure!(succeeds, "this attempt fails");
    Ok(())
}

async fn g14_a_job_is_repeated_until_it_commits_and_not_after_a_reset(world: World) -> Outcome {
    let (url, _owner) = empty::sqlite().await?;
    let pool = SqlitePool::connect(&url).await?;
    sqlx::raw_sql(LEDGER).execute(&pool).await?;
    let first = world.locks().await?;
    let second = world.locks().await?;

    assert!(job(&first, &pool, false).await.is_err());
    tokio::try_join!(job(&first, &pool, true), job(&second, &pool, true))?;
    reset(&first, "/job").await?;
    job(&second, &pool, false).await?;
    assert_eq!(entries(&pool).await?, ["paid"]);
    Ok(())
}
