//! Tests calls with `once` on a node of Galera, which can roll their transaction back at any request.

use anyhow::Result;
use zklock::{
    fence_table_sql, is_retryable, may_have_committed, once_table_sql,
    sqlx::{self, MySql, MySqlConnection, MySqlPool},
    zk_lock,
};
use zklock_fixtures::{patient, shop::number};
use zklock_testkit::MariaDb;

use super::{Shop, open::read_committed};

async fn open(node: &MariaDb) -> Result<Shop> {
    let url = node.create_database("keys").await?;
    let tables = "CREATE TABLE orders (id int); CREATE TABLE fees (id int)";
    for sql in [tables, fence_table_sql::<MySql>(), once_table_sql::<MySql>()] {
        node.sql(&url, sql).await?;
    }

    let pool = MySqlPool::connect(&url).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    Ok(Shop::at(&url, locks, pool)?)
}

async fn count(shop: &Shop, table: &str) -> Result<i64> {
    let mut observer = shop.direct.acquire().await?;
    Ok(number(&mut *observer, &format!("SELECT count(*) FROM {table}")).await?)
}

#[zk_lock(path = "/fees", locks = shop.locks, transactional(requires_new))]
async fn charge_fee(shop: &Shop, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    sqlx::raw_sql("INSERT INTO fees VALUES (1)").execute(tx).await?;
    Ok(())
}

/// The migration rolls the transaction back, and the conflict answers zklock's next statement.
#[zk_lock(path = "/orders", once(name = "order_during_migration"), locks = shop.locks, transactional)]
async fn order_during_migration(shop: &Shop, #[tx(join)] tx: &mut MySqlConnection) -> Result<()> {
    sqlx::raw_sql("INSERT INTO orders VALUES (1)").execute(tx).await?;
    charge_fee(shop).await?;
    sqlx::raw_sql("ALTER TABLE orders COMMENT 'migrated'").execute(&shop.direct).await?;
    Ok(())
}

/// The DELETE stands in for a rollback whose conflict the node has dropped.
#[zk_lock(path = "/orders", once(name = "order_and_lose_record"), locks = shop.locks, transactional)]
async fn order_and_lose_record(shop: &Shop, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    sqlx::raw_sql("INSERT INTO orders VALUES (1); DELETE FROM zklock_once").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn g12_a_conflict_is_not_retryable_after_an_inner_call_has_committed() -> Result<()> {
    let node = MariaDb::builder().galera().start().await?;
    let shop = open(&node).await?;
    let order = read_committed(&shop.locks, async |tx| order_during_migration(&shop, tx).await);
    let error = Box::pin(order).await.expect_err("the migration has won");

    assert_eq!((count(&shop, "orders").await?, count(&shop, "fees").await?), (0, 1), "{error}");
    assert!(may_have_committed(&*error) && !is_retryable(&*error), "{error}");
    Ok(())
}

#[tokio::test]
async fn g14_a_call_does_not_commit_without_the_record_of_its_key() -> Result<()> {
    let node = MariaDb::builder().galera().start().await?;
    let shop = open(&node).await?;
    let error = Box::pin(order_and_lose_record(&shop)).await.expect_err("the record is gone");

    assert_eq!(count(&shop, "orders").await?, 0, "{error}");
    Ok(())
}
