use zklock::{Error, Locks, is_retryable, may_have_committed, sqlx, zk_lock};
use zklock_fixtures::{empty::sqlite as empty_database, with_long_limits};

type Connection = sqlx::SqliteConnection;

#[zk_lock(path = "/order", once(name = "order"), locks = locks, transactional)]
async fn insert_twice(locks: &Locks, #[tx(join)] tx: &mut Connection) -> anyhow::Result<()> {
    sqlx::raw_sql("INSERT OR ROLLBACK INTO entries VALUES (1), (1)").execute(tx).await?;
    Ok(())
}

/// The outer body goes on after the inner body's own error, and SQLite then commits each later write by itself.
#[tokio::test]
async fn g12_the_error_of_a_body_with_a_key_does_not_hide_the_end_of_the_transaction() -> anyhow::Result<()> {
    let (url, _owner) = empty_database().await?;
    let pool = sqlx::SqlitePool::connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE entries (id int PRIMARY KEY)").execute(&pool).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).await?;

    let ignore_errors = async |tx: &mut Connection| {
        assert!(Box::pin(insert_twice(&locks, &mut *tx)).await.is_err());
        drop(sqlx::raw_sql("INSERT INTO entries VALUES (2)").execute(tx).await);
        anyhow::Ok(())
    };
    let error = Box::pin(locks.transaction(ignore_errors)).await.unwrap_err();

    assert!(matches!(error.downcast_ref(), Some(Error::TransactionEnded { .. })), "{error}");
    assert!(may_have_committed(&*error) && !is_retryable(&*error), "{error}");
    Ok(())
}
