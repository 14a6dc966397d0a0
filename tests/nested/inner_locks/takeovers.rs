//! Joined calls in the application's PostgreSQL transaction, which takes their locks over.

use std::time::Duration;

use futures_util::future::try_join_all;
use zklock::{
    Error,
    sqlx::{self, Postgres, postgres::PgConnectOptions},
};
use zklock_fixtures::{Outcome, Problem, patient, soon};

use super::{joined, outer, postgres_url};

#[tokio::test]
async fn g13_waits_for_several_short_transactions_may_exceed_the_lock_timeout() -> Outcome {
    let url = postgres_url().await?;
    let pool = sqlx::PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    outer::<Postgres, _>(locks, async |tx| joined(locks, tx).await).await?;
    let calls = (0..8).map(async |_| -> Outcome {
        let mut tx = pool.begin_with("BEGIN; SET LOCAL lock_timeout = '500ms'").await?;
        joined(locks, &mut tx).await?;
        // The sleep stands for the rest of the transaction's work.
        tokio::time::sleep(Duration::from_millis(300)).await;
        Ok(tx.commit().await?)
    });
    try_join_all(calls).await.map(drop)
}

#[tokio::test]
async fn g13_a_lock_timeout_ends_the_wait_that_follows_the_calls_own_wait() -> Outcome {
    let url = postgres_url().await?;
    let options: PgConnectOptions = url.parse()?;
    let pool = sqlx::PgPool::connect_with(options.options([("lock_timeout", "500ms")])).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    outer::<Postgres, _>(locks, async |tx| joined(locks, tx).await).await?;
    let (mut holder, mut waiter) = (pool.begin().await?, pool.begin().await?);
    joined(locks, &mut holder).await?;
    let wait = Duration::from_secs(1);
    let lock = || locks.mutex("/inner").wait(wait).timeout(Duration::from_hours(1));
    let body = async |_: &mut sqlx::PgConnection| Ok::<_, Error>(());
    let calls = async { tokio::join!(lock().transaction(body), lock().transaction_on(&mut waiter, body)) };
    let results = soon("`Busy`", calls).await;
    for result in <[_; 2]>::from(results) {
        assert!(matches!(result, Err(Error::Busy { waited, .. }) if waited >= wait), "{result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g02_the_applications_transaction_needs_read_committed() -> Outcome {
    let url = postgres_url().await?;
    let pool = sqlx::PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    let _holder = locks.mutex("/inner").acquire().await?;

    for begin in ["BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN ISOLATION LEVEL SERIALIZABLE"] {
        let refused = soon("the refusal", joined(locks, &mut pool.begin_with(begin).await?)).await;
        let Err(Problem::Lock(error @ Error::Config { .. })) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains("READ COMMITTED"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn g10_the_server_detects_a_deadlock_between_a_lock_and_a_row() -> Outcome {
    let url = postgres_url().await?;
    let pool = sqlx::PgPool::connect(&url).await?;
    let ours = patient(&url).pool(pool.clone()).await?;
    let theirs = patient(&url).pool(pool.clone()).await?;
    sqlx::raw_sql("CREATE TABLE totals AS SELECT 0 AS n").execute(&pool).await?;
    let update = || sqlx::raw_sql("UPDATE totals SET n = n + 1");

    let mut one = pool.begin().await?;
    let mut other = pool.begin().await?;
    joined(&ours, &mut one).await?;
    update().execute(&mut *other).await?;

    let one = async move { Outcome::Ok(update().execute(&mut *one).await.map(drop)?) };
    let other = async move { Outcome::Ok(theirs.mutex("/inner").until_commit(&mut other).await.map(drop)?) };
    match soon("a victim", async { tokio::join!(one, other) }).await {
        (Ok(()), Err(victim)) | (Err(victim), Ok(())) => assert!(zklock::is_retryable(&*victim), "{victim}"),
        results => panic!("{results:?}"),
    }
    Ok(())
}
