//! Concurrent calls that share one transaction.

use anyhow::{Result, ensure};
use sea_orm::{DatabaseTransaction, TransactionTrait as _};
use tokio_postgres::Transaction;
use zklock::{SqlTransaction, zk_lock};
use zklock_fixtures::libraries::{Library, client};

use crate::world::World;

/// Adds one to the counter in a way that loses an update if two calls overlap.
async fn increment(mut tx: impl SqlTransaction) -> Result<()> {
    let count = tx.query_text("SELECT n || $1::text AS value FROM counter", &[""]).await?.unwrap();
    tx.query_text(&format!("UPDATE counter SET n = {count} + 1"), &[]).await?;
    Ok(())
}

#[zk_lock(path = "/a", until_commit = tx)]
async fn add_one(tx: &DatabaseTransaction) -> Result<()> {
    increment(tx).await
}

#[zk_lock(path = "/b", until_commit = tx)]
async fn add_two(tx: &DatabaseTransaction) -> Result<()> {
    tokio::try_join!(add_one(tx), add_one(tx)).map(drop)
}

#[zk_lock(path = "/orders/{id}", until_commit = tx, once(name = "pay", key = "{id}", skip(succeeds)))]
async fn pay(tx: &Transaction<'_>, id: u32, succeeds: bool) -> Result<()> {
    increment(tx).await?;
    ensure!(succeeds, "declined");
    Ok(())
}

#[tokio::test]
async fn g01_calls_that_reenter_one_lock_do_not_overlap() {
    let world = World::new(Library::SeaOrm).await;
    let tx = sea_orm::Database::connect(&world.url).await.unwrap().begin().await.unwrap();
    world.ours.mutex("/a").until_commit(&mut &tx).await.unwrap();
    let calls = Box::pin(async { tokio::try_join!(add_one(&tx), add_one(&tx), add_two(&tx)) });
    world.ours.scope(calls).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(world.sql("SELECT n FROM counter").await, "4");
}

#[tokio::test]
async fn g14_a_failed_call_does_not_undo_a_concurrent_one() {
    let world = World::new(Library::TokioPostgres).await;
    let mut client = client(&world.url).await;
    let tx = client.transaction().await.unwrap();
    let calls = Box::pin(async { tokio::join!(pay(&tx, 1, false), pay(&tx, 2, true)) });
    let (declined, paid) = world.ours.scope(calls).await;
    assert_eq!(declined.unwrap_err().to_string(), "declined");
    paid.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(world.sql("SELECT n FROM counter").await, "1");
}
