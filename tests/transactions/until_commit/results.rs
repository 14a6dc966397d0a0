//! Storing the result of `once`, and looking it up while the lock is busy.

use anyhow::Result;
use sqlx::{PgConnection, PgPool};
use zklock::{Error, Locks, SqlTransaction, zk_lock};
use zklock_fixtures::libraries::Library;
use zklock_testkit::Postgres;

use crate::world::{World, builder, lock};

const RESULT: &str = "paid 5 € 🎉";

#[zk_lock(
    path = "/a",
    locks = locks,
    until_commit = tx,
    once(name = "pay", key = "{key}", skip(statement)),
    wait = "200ms"
)]
async fn pay(locks: &Locks, tx: &mut impl SqlTransaction, key: u32, statement: &str) -> Result<String> {
    tx.query_text(statement, &[]).await?;
    Ok(RESULT.to_owned())
}

/// A statement that fails the test if the body runs.
const NEVER: &str = "this body must not run";

fn is_busy(result: &Result<String>) -> bool {
    result.as_ref().is_err_and(|error| matches!(error.downcast_ref(), Some(Error::Busy { .. })))
}

#[tokio::test]
async fn g14_the_body_may_select_a_role_that_cannot_write_the_record() -> Result<()> {
    for library in [Library::Sqlx, Library::Diesel, Library::TokioPostgres] {
        let world = World::new(library).await;
        let mut tx = world.begin().await;
        pay(&world.ours, &mut tx, 1, "SET LOCAL ROLE pg_monitor").await?;
        assert_eq!(tx.value("current_user").await, "pg_monitor");
        tx.commit().await;
        assert_eq!(pay(&world.ours, &mut tx, 1, NEVER).await?, RESULT);
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_result_may_have_characters_that_the_encoding_lacks() -> Result<()> {
    let server = Postgres::shared().await?;
    let url = server.create_database("encoding").await?;
    let name = url.rsplit('/').next().unwrap();
    server
        .sql(&url, &format!("CREATE DATABASE {name}_l TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'"))
        .await?;
    let pool = PgPool::connect(&format!("{url}_l")).await?;
    let locks = builder(&format!("{url}_l")).pool(pool.clone()).connect().await?;
    for statement in ["SET LOCAL work_mem = '8MB'", NEVER] {
        let mut tx = pool.begin().await?;
        assert_eq!(pay(&locks, &mut tx, 1, statement).await?, RESULT);
        tx.commit().await?;
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_repeat_on_a_busy_path_gets_its_result_in_every_library() -> Result<()> {
    for library in [Library::Sqlx, Library::OldSqlx, Library::Diesel, Library::TokioPostgres, Library::SeaOrm]
    {
        let world = World::new(library).await;
        let (mut holder, mut tx) = (world.begin().await, world.begin().await);
        pay(&world.ours, &mut holder, 1, "SET LOCAL work_mem = '8MB'").await?;
        holder.commit().await;
        pay(&world.ours, &mut holder, 2, "SET LOCAL work_mem = '8MB'").await?;
        assert_eq!(pay(&world.theirs, &mut tx, 1, NEVER).await?, RESULT);
        assert!(is_busy(&pay(&world.theirs, &mut tx, 2, NEVER).await), "the key 2 is not committed yet");
        lock(&world.theirs, "/b", &mut tx).await;
    }
    Ok(())
}

#[zk_lock(
    path = "/a",
    locks = locks,
    transactional,
    once(name = "pay", key = "{key}"),
    wait = "0s"
)]
async fn join(locks: &Locks, key: u32, #[tx(join)] _tx: &mut PgConnection) -> Result<String> {
    Ok(RESULT.to_owned())
}

#[tokio::test]
async fn g14_a_lookup_leaves_the_transaction_of_a_joined_call_as_it_was() -> Result<()> {
    let world = World::unused(Library::Sqlx).await;
    let pool = PgPool::connect(&world.url).await?;
    let locks = &world.ours;
    let _guard = locks.mutex("/a").acquire().await?;
    // `zklock_once` is missing, so the lookup fails.
    let mut tx = pool.begin().await?;
    assert!(is_busy(&join(locks, 1, &mut tx).await));
    sqlx::raw_sql(zklock::once_table_sql::<sqlx::Postgres>()).execute(&mut *tx).await?;
    tx.commit().await?;
    Ok(())
}
