//! An inner lock writes its fence row on the body's connection.

use anyhow::Result;
use sqlx::{Executor as _, SqliteConnection, SqlitePool};
use zklock::{Locks, zk_lock};
use zklock_fixtures::PATIENCE;

#[tokio::test]
async fn a_count_of_rows_is_right_only_before_an_inner_lock() -> Result<()> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    pool.execute("CREATE TABLE payments (cents int)").await?;
    let locks = Locks::database(pool).default_timeout(PATIENCE).await?;

    let (before, after) = locks.scope(count()).await?;
    assert_eq!(before, 3);
    assert_ne!(after, 3);
    Ok(())
}

#[zk_lock(path = "/payments", transactional)]
async fn count(#[tx] tx: &mut SqliteConnection) -> Result<(u64, i64)> {
    let inserted = tx.execute("INSERT INTO payments VALUES (1), (2), (3)").await?;
    inner(&mut *tx).await?;
    Ok((inserted.rows_affected(), sqlx::query_scalar("SELECT changes()").fetch_one(tx).await?))
}

#[zk_lock(path = "/stock", transactional)]
async fn inner(#[tx(join)] _tx: &mut SqliteConnection) -> Result<()> {
    Ok(())
}
