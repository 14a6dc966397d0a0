//! The warning about a template that has both plain locks and `until_commit`.

use anyhow::Result;
use zklock::{
    Locks, SqlTransaction,
    sqlx::{MySqlPool, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{empty, log, with_long_limits};

#[tokio::test]
async fn a_plain_lock_that_does_not_wait_for_the_commit_is_reported_once() -> Result<()> {
    let (locks, pool) = on_zookeeper().await?;
    for _ in 0..2 {
        debit(&locks, "async", &mut pool.begin().await?).await?;
        plain(&locks, "async").await?;
    }
    assert_eq!(log::count(&["/mixed/async", "does not wait", "::debit", "::plain"]), 1);
    Ok(())
}

#[tokio::test]
async fn an_earlier_blocking_list_is_reported_on_mariadb() -> Result<()> {
    #[zk_lock(path = ["/other", "/mixed/{to}"], locks = locks, timeout = "none", blocking)]
    fn list(locks: &Locks, to: &str) -> Result<()> {
        Ok(())
    }

    log::start();
    let (url, _) = empty::mariadb().await?;
    let pool = MySqlPool::connect(&url).await?;
    let locks = with_long_limits(&url).pool(pool.clone()).await?;
    list(&locks, "another")?;
    debit(&locks, "list", &mut pool.begin().await?).await?;
    assert_eq!(log::count(&["/mixed/list", "does not wait"]), 1);
    Ok(())
}

#[tokio::test]
async fn nothing_is_reported_if_the_transactions_database_stores_the_locks() -> Result<()> {
    log::start();
    let (url, _) = empty::postgres().await?;
    let (locks, pool) = (with_long_limits(&url).await?, PgPool::connect(&url).await?);
    debit(&locks, "local", &mut pool.begin().await?).await?;
    plain(&locks, "local").await?;
    assert_eq!(log::lines_with(&["/mixed/local"]), [""; 0]);
    Ok(())
}

#[tokio::test]
async fn nested_calls_and_other_templates_are_not_reported() -> Result<()> {
    #[zk_lock(path = "/mixed/{id}", locks = locks)]
    async fn around_debit(locks: &Locks, id: &str, pool: &PgPool) -> Result<()> {
        debit(locks, id, &mut pool.begin().await?).await
    }
    #[zk_lock(path = "/mixed/{id}", locks = locks)]
    async fn around_transaction(locks: &Locks, id: &str) -> Result<()> {
        locks.mutex(format!("/mixed/{id}")).transaction(async |_: &mut PgConnection| Ok(())).await
    }
    #[zk_lock(path = "/mixed/{id}", locks = locks, until_commit = tx)]
    async fn around_plain(locks: &Locks, id: &str, tx: &mut PgConnection) -> Result<()> {
        plain(locks, id).await
    }
    #[zk_lock(path = "/mixed/nested-export", locks = locks)]
    async fn export(locks: &Locks) -> Result<()> {
        Ok(())
    }

    let (locks, pool) = on_zookeeper().await?;
    debit(&locks, "nested", &mut pool.begin().await?).await?;
    around_debit(&locks, "nested", &pool).await?;
    around_transaction(&locks, "nested").await?;
    around_plain(&locks, "nested", &mut *pool.begin().await?).await?;
    export(&locks).await?;
    assert_eq!(log::lines_with(&["/mixed/nested"]), [""; 0]);
    Ok(())
}

#[zk_lock(path = "/mixed/{id}", locks = locks, until_commit = tx)]
async fn debit(locks: &Locks, id: &str, tx: &mut impl SqlTransaction) -> Result<()> {
    Ok(())
}

#[zk_lock(path = "/mixed/{account}", locks = locks)]
async fn plain(locks: &Locks, account: &str) -> Result<()> {
    Ok(())
}

async fn on_zookeeper() -> Result<(Locks, PgPool)> {
    log::start();
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    let chroot = zklock_testkit::ZooKeeper::shared().await?.chroot("mixed").await?;
    Ok((with_long_limits(&chroot.url()).pool(pool.clone()).await?, pool))
}
