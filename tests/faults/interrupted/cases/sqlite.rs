use zklock::{Error, Locks, sqlx, zk_lock};
use zklock_fixtures::{empty::sqlite as empty_database, with_long_limits};

type Connection = sqlx::SqliteConnection;

#[zk_lock(path = "/order", once(name = "order"), locks = locks, until_commit = tx)]
async fn insert_twice(locks: &Locks, tx: &mut Connection) -> anyhow::Result<()> {
    sqlx::raw_sql("INSERT OR ROLLBACK INTO entries VALUES (1), (1)").execute(tx).await?;
    Ok(())
}

/// After the body's own error, the application could go on, and its later writes would commit one by one.
#[tokio::test]
async fn g12_the_error_of_a_body_with_a_key_does_not_hide_the_end_of_the_transaction() -> anyhow::Result<()> {
    let (url, _owner) = empty_database().await?;
    let pool = sqlx::SqlitePool::connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE entries (id int PRIMARY KEY)").execute(&pool).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).await?;

    let mut outer = pool.begin().await?;
    let error = Box::pin(insert_twice(&locks, &mut outer)).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(Error::TransactionEnded { .. })), "{error}");
    Ok(())
}
