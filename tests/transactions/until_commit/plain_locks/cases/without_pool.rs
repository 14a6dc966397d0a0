//! A plain lock cannot advance its fence row without a pool, so a transaction with a snapshot must not follow it.

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{self, Connection as _, Pool},
    zk_lock,
};
use zklock_fixtures::{Outcome, with_long_limits};

use super::{
    Db,
    services::{ACCOUNT, Connection, WebAndWorker, credit, debit, joined_debit},
};

#[zk_lock(path = "/refunds", locks = locks, transactional(pool = pool, isolation = "repeatable read"))]
async fn with_snapshot(locks: &Locks, pool: &Pool<Db>, #[tx] tx: &mut Connection) -> Result<()> {
    joined_debit(locks, 1, tx).await
}

#[zk_lock(path = "/refunds", locks = locks, transactional(pool = pool, isolation = "read committed"))]
async fn without_snapshot(locks: &Locks, pool: &Pool<Db>, #[tx] tx: &mut Connection) -> Result<()> {
    joined_debit(locks, 1, tx).await
}

#[tokio::test]
async fn g15_only_a_transaction_with_a_snapshot_is_refused_after_a_plain_writer() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;
    let locks = with_long_limits(&services.store).await?;

    locks.read(ACCOUNT).acquire().await?.release().await?;
    locks.mutex(ACCOUNT).ignore_transactions().acquire().await?.release().await?;
    with_snapshot(&locks, &services.pool).await?;

    credit(&locks, 1, &services.pool).await?;
    assert_refused(with_snapshot(&locks, &services.pool).await);
    assert_refused(joined_debit(&locks, 1, &mut *services.snapshot().await?).await);
    assert_refused(debit(&locks, 1, &mut *services.snapshot().await?).await);
    assert_eq!(services.balance().await?, 45);

    without_snapshot(&locks, &services.pool).await?;
    let mut connection = Connection::connect(&services.url).await?;
    sqlx::raw_sql(super::USE_READ_COMMITTED).execute(&mut connection).await?;
    let mut tx = connection.begin().await?;
    joined_debit(&locks, 1, &mut tx).await?;
    debit(&locks, 1, &mut tx).await?;
    tx.commit().await?;
    assert_eq!(services.balance().await?, -45);
    Ok(())
}

#[track_caller]
fn assert_refused(result: Result<()>) {
    let error = result.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(Error::Config { .. })), "{error:?}");
    for part in ["::credit", ".pool(pool)", "read committed", "`until_commit = false`"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}
