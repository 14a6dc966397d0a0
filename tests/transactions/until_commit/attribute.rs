//! The ways in which a function can receive the transaction for `until_commit = ..`.

use anyhow::Result;
use diesel_async::{AsyncConnection as _, AsyncPgConnection};
use sea_orm::{ConnectionTrait as _, DatabaseTransaction, TransactionTrait as _};
use zklock::{Error, Guard, Locks, zk_lock};
use zklock_fixtures::libraries::{Library, client};

use crate::world::World;

const ADD: &str = "UPDATE counter SET n = n + 1";

#[zk_lock(
    path = "/diesel",
    until_commit = conn,
    once(name = "with_diesel", key = "{key}", same = "{amount}", keep = "1h")
)]
async fn with_diesel(conn: &mut AsyncPgConnection, key: &str, amount: u32) -> Result<usize> {
    Ok(diesel_async::RunQueryDsl::execute(diesel::sql_query(ADD), conn).await?)
}

#[zk_lock(path = ["/old/1", "/old/2"], until_commit = conn, once(name = "with_old_sqlx", scope = path))]
async fn with_old_sqlx(conn: &mut sqlx_0_8::PgConnection, #[guard] guard: &Guard) -> Result<()> {
    assert_eq!(guard.tokens().count(), 2);
    sqlx_0_8::query(ADD).execute(conn).await?;
    Ok(())
}

#[zk_lock(path = "/tokio", until_commit = tx, once(name = "with_tokio_postgres"), write)]
async fn with_tokio_postgres(tx: &tokio_postgres::Transaction<'_>) -> Result<u64> {
    Ok(tx.execute(ADD, &[]).await?)
}

#[zk_lock(path = "/sea", until_commit = tx, once(name = "with_sea_orm"), fair = false)]
async fn with_sea_orm(tx: &DatabaseTransaction) -> Result<u64> {
    Ok(tx.execute_unprepared(ADD).await?.rows_affected())
}

struct Repository<'c> {
    locks: Locks,
    tx: sqlx::Transaction<'c, sqlx::Postgres>,
}

#[async_trait::async_trait]
trait Counter {
    async fn add(&mut self) -> Result<()>;
}

#[async_trait::async_trait]
impl Counter for Repository<'_> {
    #[zk_lock(path = "/field", locks = self.locks, until_commit = self.tx, once(name = "add"))]
    async fn add(&mut self) -> Result<()> {
        self.add_again().await
    }
}

impl Repository<'_> {
    #[zk_lock(path = "/field", locks = self.locks, until_commit = &mut self.tx)]
    async fn add_again(&mut self) -> Result<()> {
        sqlx::query(ADD).execute(&mut *self.tx).await?;
        Ok(())
    }
}

async fn call_each(url: String, locks: Locks) -> Result<()> {
    let mut diesel = AsyncPgConnection::establish(&url).await?;
    diesel.transaction(async |conn| with_diesel(conn, "key", 5).await).await?;

    let mut tx = sqlx_0_8::PgPool::connect(&url).await?.begin().await?;
    locks.mutex("/old/2").until_commit(&mut tx).await?;
    with_old_sqlx(&mut tx).await?;
    tx.commit().await?;

    let mut client = client(&url).await;
    let tx = client.transaction().await?;
    with_tokio_postgres(&tx).await?;
    tx.commit().await?;

    let tx = sea_orm::Database::connect(&url).await?.begin().await?;
    locks.mutex("/shared").until_commit(&mut &tx).await?;
    with_sea_orm(&tx).await?;
    tx.commit().await?;

    let mut repository = Repository { locks, tx: sqlx::PgPool::connect(&url).await?.begin().await? };
    repository.add().await?;
    Ok(repository.tx.commit().await?)
}

#[tokio::test]
async fn g14_each_spelling_runs_once_in_a_spawned_task() {
    let world = World::unused(Library::Sqlx).await;
    for locks in [&world.ours, &world.theirs].map(Locks::clone) {
        let calls = Box::pin(call_each(world.url.clone(), locks.clone()));
        tokio::spawn(async move { locks.scope(calls).await }).await.unwrap().unwrap();
    }
    assert_eq!(world.sql("SELECT n FROM counter").await, "5");
}

/// The statement that reads a record also deletes it if it has expired. Only a third call shows that the
/// record has survived.
#[tokio::test]
async fn g14_a_repeat_keeps_the_record_for_the_next_repeat() {
    let world = World::unused(Library::Diesel).await;
    let mut diesel = AsyncPgConnection::establish(&world.url).await.unwrap();
    for _ in 0..3 {
        let call = diesel.transaction(async |conn| with_diesel(conn, "key", 5).await);
        world.ours.scope(call).await.unwrap();
    }
    assert_eq!(world.sql("SELECT n FROM counter").await, "1");
}

#[tokio::test]
async fn g14_a_key_rejects_other_parameters_until_it_expires() {
    let world = World::unused(Library::Diesel).await;
    let mut diesel = AsyncPgConnection::establish(&world.url).await.unwrap();
    let mut call = async |amount: u32| {
        world.ours.scope(diesel.transaction(async move |conn| with_diesel(conn, "key", amount).await)).await
    };
    call(5).await.unwrap();
    assert!(matches!(call(6).await.unwrap_err().downcast_ref(), Some(Error::KeyReused { .. })));
    world.sql("UPDATE zklock_once SET expires_at = expires_at - interval '61 minutes'").await;
    call(6).await.unwrap();
    assert_eq!(world.sql("SELECT n FROM counter").await, "2");
}
