use zklock::{Error, Locks, sqlx, zk_lock};
use zklock_fixtures::empty::postgres as empty_database;

mod inner_locks;
mod retry;
mod retry_nested;
mod retrying;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement that fails at once if another transaction has updated `orders`.
const NO_WAIT: &str = "SELECT id FROM orders FOR UPDATE NOWAIT";

#[zk_lock(path = "/orders", locks = locks, transactional(isolation = "repeatable read"))]
async fn update(
    locks: &Locks,
    rival: Option<&sqlx::PgPool>,
    #[tx] tx: &mut Connection,
) -> anyhow::Result<()> {
    sqlx::query("SELECT id FROM orders").execute(&mut *tx).await?;
    if let Some(rival) = rival {
        sqlx::query("UPDATE orders SET id = id + 1").execute(rival).await?;
    }
    sqlx::query("UPDATE orders SET id = id + 1").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_serialization_failure_in_the_body_is_retryable() -> anyhow::Result<()> {
    let pool = sqlx::PgPool::connect(&empty_database().await?.0).await?;
    sqlx::query("CREATE TABLE orders AS SELECT 1 AS id").execute(&pool).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).await?;
    let error = update(&locks, Some(&pool)).await.unwrap_err();
    assert!(error.is::<sqlx::Error>() && zklock::is_retryable(&*error), "{error}");
    update(&locks, None).await
}

#[tokio::test]
async fn a_call_in_a_read_only_transaction_is_not_retryable() -> anyhow::Result<()> {
    let pool = sqlx::PgPool::connect(&empty_database().await?.0).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).await?;
    let body = async |_: &mut Connection| Ok::<_, Error>(());
    locks.mutex("/orders").transaction_on(&mut pool.begin().await?, body).await?;

    for joins in [false, true] {
        let mut tx = pool.begin_with("BEGIN READ ONLY").await?;
        let lock = locks.mutex("/orders");
        let result = if joins {
            lock.transaction_on(&mut tx, body).await
        } else {
            lock.until_commit(&mut tx).await.map(drop)
        };

        let error = result.unwrap_err();
        assert!(error.kind() == "database" && !error.is_retryable(), "{error}");
    }
    Ok(())
}
