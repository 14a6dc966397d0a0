//! zklock's own statements affect system versioning, the counts of rows and `retry`.

use anyhow::{Result, ensure};
use sqlx::{Executor as _, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions};
use zklock::{Locks, zk_lock};
use zklock_fixtures::{PATIENCE, empty};

const PAY: &str = "INSERT INTO payments VALUES (30)";

#[tokio::test]
async fn versioning_by_time_works_with_once_and_an_inner_lock() -> Result<()> {
    #[zk_lock(path = "/payments", once(name = "pay"), locks = locks, transactional(isolation = "read committed"))]
    async fn pay(locks: &Locks, #[tx] tx: &mut MySqlConnection) -> Result<()> {
        tx.execute(PAY).await?;
        inner(locks, tx).await
    }
    let (pool, locks) = open().await?;
    pool.execute("ALTER TABLE payments ADD SYSTEM VERSIONING").await?;

    pay(&locks).await?;
    let audit = "SELECT cents FROM payments FOR SYSTEM_TIME AS OF TIMESTAMP NOW(6)";
    assert_eq!(pool.fetch_all(audit).await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn a_count_of_rows_is_right_only_before_an_inner_lock() -> Result<()> {
    #[zk_lock(path = "/payments", locks = locks, transactional(isolation = "read committed"))]
    async fn count(locks: &Locks, #[tx] tx: &mut MySqlConnection) -> Result<(u64, i64)> {
        let inserted = tx.execute("INSERT INTO payments VALUES (1), (2), (3)").await?;
        inner(locks, &mut *tx).await?;
        Ok((inserted.rows_affected(), sqlx::query_scalar("SELECT ROW_COUNT()").fetch_one(tx).await?))
    }
    let (_pool, locks) = open().await?;

    let (before, after) = count(&locks).await?;
    assert_eq!(before, 3);
    assert_ne!(after, 3);
    Ok(())
}

#[tokio::test]
async fn retry_needs_a_temporary_table_to_exist_before_the_call() -> Result<()> {
    let (_pool, locks) = open().await?;

    let mut attempts = 0;
    let create = "CREATE TEMPORARY TABLE other (cents int) ENGINE = InnoDB; INSERT INTO other VALUES (1)";
    fail_once(&locks, create, &mut attempts).await.unwrap_err();
    assert_eq!(attempts, 1);

    let mut attempts = 0;
    fail_once(&locks, "DELETE FROM basket; INSERT INTO basket VALUES (1)", &mut attempts).await?;
    assert_eq!(attempts, 2);
    Ok(())
}

#[tokio::test]
async fn turning_autocommit_on_commits_a_body_with_retry() -> Result<()> {
    let (pool, locks) = open().await?;

    let mut attempts = 0;
    let script = "INSERT INTO payments VALUES (30); SET autocommit = 1";
    fail_once(&locks, script, &mut attempts).await.unwrap_err();
    assert_eq!(attempts, 1);
    assert_eq!(pool.execute("DELETE FROM payments").await?.rows_affected(), 1);

    fail_once(&locks, PAY, &mut 0).await?;
    assert_eq!(pool.execute("DELETE FROM payments").await?.rows_affected(), 1);
    Ok(())
}

/// Opens a database whose connections each have the temporary table `basket`.
async fn open() -> Result<(MySqlPool, Locks)> {
    let options = MySqlPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async move {
            connection.execute("CREATE TEMPORARY TABLE basket (cents int) ENGINE = InnoDB").await.map(drop)
        })
    });
    let pool = options.connect(&empty::mariadb().await?.0).await?;
    pool.execute("CREATE TABLE payments (cents int)").await?;

    let locks = Locks::database(pool.clone()).default_timeout(PATIENCE).await?;
    Ok((pool, locks))
}

#[zk_lock(path = "/stock", locks = locks, transactional)]
async fn inner(locks: &Locks, #[tx(join)] _tx: &mut MySqlConnection) -> Result<()> {
    Ok(())
}

/// Runs `sql` in each attempt, and then fails the first attempt.
#[zk_lock(path = "/payments", retry = 3, retry_if = always, locks = locks, transactional)]
async fn fail_once(
    locks: &Locks,
    sql: &'static str,
    attempts: &mut u32,
    #[tx] tx: &mut MySqlConnection,
) -> Result<()> {
    *attempts += 1;
    tx.execute(sql).await?;
    ensure!(*attempts > 1, "the first attempt fails");
    Ok(())
}

fn always(_error: &anyhow::Error) -> bool {
    true
}
