//! Some migrated PostgreSQL databases have implicit casts to `text`, which make `'text' || 1` ambiguous.
//! `ZKLOCK_TEST_IMPLICIT_CASTS=1` runs any other test in such a database.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, queued, soon};
use zklock_testkit::Postgres;

async fn connect() -> Outcome<(Locks, PgPool)> {
    let server = Postgres::shared().await?;
    let url = server.create_database("casts").await?;
    server.add_implicit_casts(&url).await?;

    let pool = PgPool::connect(&url).await?;
    let locks = Locks::database(pool.clone()).default_timeout(PATIENCE).default_wait(PATIENCE).await?;
    Ok((locks, pool))
}

#[tokio::test]
async fn a_queue_grants_and_lists_its_locks() -> Outcome {
    let (locks, _) = connect().await?;
    let guard = locks.mutex("/orders").acquire().await?;
    let waiter = tokio::spawn(locks.mutex("/orders").acquire());
    queued(&locks, "/orders", 2).await?;

    guard.release().await?;
    Ok(soon("the grant", waiter).await??.release().await?)
}

#[tokio::test]
async fn until_commit_reports_a_taken_path_as_busy() -> Outcome {
    #[zk_lock(path = "/stock", locks = locks, wait = wait, until_commit = tx)]
    async fn reserve(locks: &Locks, wait: Duration, tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    // The first call finds the tables, so that the later ones take their locks inside the function.
    let (locks, pool) = connect().await?;
    let mut first = pool.begin().await?;
    reserve(&locks, PATIENCE, &mut first).await?;
    first.commit().await?;

    let mut holder = pool.begin().await?;
    reserve(&locks, PATIENCE, &mut holder).await?;
    let mut other = pool.begin().await?;
    let result = reserve(&locks, Duration::from_secs(2), &mut other).await;
    assert!(matches!(result, Err(Error::Busy { .. })), "{result:?}");
    Ok(())
}
