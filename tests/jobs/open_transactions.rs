//! A job is a plain lock, so it waits until the application's transaction frees its path.

use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, empty, with_long_limits};

#[zk_lock(path = "/books/{name}", locks = locks, until_commit = tx)]
async fn post(locks: &Locks, name: &str, tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/books/sales", locks = locks, once_per = "1d", timeout = "1m", wait = "1s")]
async fn close_sales(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn g04_a_job_waits_for_an_open_transaction() -> Outcome {
    let (url, _) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = with_long_limits(&url).await?;
    let mut tx = pool.begin().await?;
    post(&locks, "sales", &mut tx).await?;

    let busy = close_sales(&locks).await;
    assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");

    tx.commit().await?;
    Ok(close_sales(&locks).await?)
}
