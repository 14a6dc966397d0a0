//! On PostgreSQL, zklock checks the snapshot for a guessed lock only if it sees the inner call use the transaction.
//! It can see that if the transaction is a `SeaOrmTx`.

use anyhow::Result;
use sea_orm::ConnectionTrait as _;
use zklock::{
    Error, Locks, SeaOrmTx, is_retryable,
    sqlx::{self, PgConnection, PgPool, Postgres},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, patient};

use super::{guessed, postgres_url};

/// Writes an order, lets another holder of `/stock` commit, and then takes that lock itself.
#[zk_lock(path = "/orders", locks = locks, transactional(isolation = "repeatable read"))]
async fn order(locks: &Locks, reads_stock: bool, #[tx] db: &SeaOrmTx<'_, Postgres>) -> Result<()> {
    db.execute_unprepared("INSERT INTO orders VALUES (1)").await?;
    tokio::spawn(restock(locks.clone())).await??;

    let work = async {
        if reads_stock {
            db.execute_unprepared("SELECT * FROM stock").await.expect("the statement is valid");
        }
        Ok(())
    };
    Ok(guessed(locks, "stock", work).await?)
}

#[zk_lock(path = "/stock", locks = locks, transactional)]
async fn restock(locks: Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn g02_an_old_snapshot_fails_a_guessed_call_only_if_it_has_used_the_transaction() -> Outcome {
    let pool = PgPool::connect(&postgres_url().await?).await?;
    sqlx::raw_sql("CREATE TABLE orders (id int); CREATE TABLE stock (id int)").execute(&pool).await?;
    let locks = patient("memory:").grace(PATIENCE).pool(pool.clone()).await?;
    restock(locks.clone()).await?;
    let orders = || sqlx::query_scalar::<_, i64>("SELECT count(*) FROM orders").fetch_one(&pool);

    let error = order(&locks, true).await.expect_err("the call has read from an outdated snapshot");
    assert!(is_retryable(&*error), "{error}");
    assert_eq!(orders().await?, 0);

    order(&locks, false).await?;
    assert_eq!(orders().await?, 1);
    Ok(())
}
