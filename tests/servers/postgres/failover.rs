//! Tests a failover of the PostgreSQL server that stores the locks, to a standby that is missing
//! the last commits.

use std::time::Duration;

use zklock::Error;
use zklock_fixtures::{
    Outcome, Problem,
    process::{Process, tables},
    queued, soon, until,
};
use zklock_testkit::{Postgres, Proxy};

/// Long enough that the old holder still considers its lock held after the failover.
const SESSION: Duration = Duration::from_mins(10);

#[tokio::test(flavor = "multi_thread")]
async fn g02_a_standby_without_the_last_grants_gives_higher_tokens_and_fences_the_old_holder() -> Outcome {
    let primary = Postgres::start().await?;
    let database = primary.create_database("failover").await?;
    // `address` follows the failover. `stale` keeps the old service's locks connected to the old
    // primary.
    let (address, stale) = (Proxy::start(&database).await?, Proxy::start(&database).await?);
    let url = address.url(&database);
    let process = Process::open(&url, &url, Duration::from_secs(10)).await?;
    let old = Process::open(&stale.url(&database), &url, SESSION).await?;
    tables(&process).await?;
    process.write("replicated").await?;
    queued(&process.locks, "/row", 0).await?;

    let replication = Proxy::start(&database).await?;
    let standby = Postgres::builder().standby_of(&replication.url(&primary.url())).start().await?;
    replication.refuse();
    replication.cut();
    // Use more tickets than PostgreSQL pre-logs for a sequence, so that the standby's sequence is
    // really behind.
    for _ in 0..50 {
        process.write("lost").await?;
    }
    let forgotten = process.locks.mutex("/other").timeout(None).acquire().await?;
    let guard = old.locks.mutex("/row").timeout(None).acquire().await?;

    // The old primary keeps serving, as it would in a network partition.
    assert_eq!(standby.sql(&standby.url(), "SELECT pg_promote()").await?, "t");
    address.redirect(&standby.url());
    address.cut();

    soon("the loss of a grant that the standby lacks", forgotten.lost()).await;
    drop(forgotten);
    let next = soon("the lock", process.locks.mutex("/row").timeout(None).acquire()).await?;
    assert!(guard.is_held(), "two believe in one lock");
    assert_eq!(next.fencing_token().ensemble(), guard.fencing_token().ensemble());
    assert!(next.fencing_token() > guard.fencing_token());
    next.release().await?;
    soon("a commit", process.write("new")).await?;
    let late = soon("a refusal", guard.run(old.write("stale"))).await?;
    assert!(matches!(late, Err(Problem::Lock(Error::Fenced { .. }))), "{late:?}");

    stale.redirect(&standby.url());
    primary.kill()?;
    drop(guard);
    until("the old service to work again", async || old.write("recovered").await.is_ok()).await?;
    let writers: Vec<String> =
        sqlx::query_scalar("SELECT writer FROM writes").fetch_all(&process.pool).await?;
    assert_eq!(writers, ["replicated", "new", "recovered"]);
    queued(&process.locks, "/row", 0).await
}
