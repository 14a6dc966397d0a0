//! An overloaded pool spends its connections on the calls that can still use them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use anyhow::Result;
use futures_util::{FutureExt as _, future::join_all};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, soon};
use zklock_testkit::{Postgres, wait_until};

use crate::hosted::{connect, database, error_of, in_memory, touch};

const BRIEFLY: Duration = Duration::from_millis(300);

#[tokio::test]
async fn calls_keep_committing_while_others_exceed_acquire_timeout() -> Result<()> {
    keeps_committing(Duration::from_secs(2), PATIENCE).await
}

#[tokio::test]
async fn calls_keep_committing_while_others_exceed_their_timeout() -> Result<()> {
    keeps_committing(PATIENCE, Duration::from_secs(2)).await
}

/// Starts ten calls in the time that the pool needs to test or open one connection, so the oldest call
/// never has that much time left.
async fn keeps_committing(acquire_timeout: Duration, limit: Duration) -> Result<()> {
    const SETUP: Duration = Duration::from_millis(200);
    async fn slowly<T>(result: T) -> T {
        sleep(SETUP).await;
        result
    }
    let (url, _) = database(Postgres::shared().await?, "").await?;
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .acquire_timeout(acquire_timeout)
        .before_acquire(|_, _| Box::pin(slowly(Ok(true))))
        .after_connect(|_, _| Box::pin(slowly(Ok(()))))
        .connect_lazy(&url)?;
    let (locks, mut calls) = (in_memory(&pool).await?, JoinSet::new());
    soon("ten commits under overload", async {
        let (mut id, mut rejections, mut commits) = (0, 0, 0);
        while commits < 10 {
            id += 1;
            let locks = locks.clone();
            calls.spawn(async move { touch(&locks, id, limit).await });
            sleep(SETUP / 10).await;
            while let Some(result) = calls.try_join_next() {
                match result? {
                    Ok(_) => commits += u32::from(rejections > 10),
                    Err(_) => rejections += 1,
                }
            }
        }
        Ok(())
    })
    .await
}

/// Returns a pool of one connection, and the number of requests for which it has tested that connection.
async fn counting_pool() -> Result<(PgPool, Arc<AtomicU32>)> {
    let (url, _) = database(Postgres::shared().await?, "").await?;
    let tests = Arc::<AtomicU32>::default();
    let counter = tests.clone();
    let options = PgPoolOptions::new().max_connections(1).before_acquire(move |_, _| {
        counter.fetch_add(1, SeqCst);
        Box::pin(async { Ok(true) })
    });
    Ok((options.acquire_timeout(PATIENCE).connect(&url).await?, tests))
}

#[tokio::test]
async fn rejected_and_cancelled_calls_leave_no_request_in_the_pool() -> Result<()> {
    let (pool, tests) = counting_pool().await?;
    let locks = connect(&pool).await?;
    let only_connection = pool.acquire().await?;
    let before = tests.load(SeqCst);
    let cancelled = join_all((0..4).map(|id| timeout(BRIEFLY, touch(&locks, id, PATIENCE))));
    let rejected = join_all((4..8).map(|id| touch(&locks, id, BRIEFLY)));
    let (cancelled, rejected) = tokio::join!(cancelled, rejected);
    assert!(cancelled.iter().all(Result::is_err) && rejected.iter().all(Result::is_err));
    drop(only_connection);
    let _connection = pool.acquire().await?;
    assert_eq!(tests.load(SeqCst), before + 1);
    Ok(())
}

#[tokio::test]
async fn a_burst_keeps_its_positions_in_an_overloaded_pool() -> Result<()> {
    let (pool, tests) = counting_pool().await?;
    let locks = in_memory(&pool).await?;
    let only_connection = pool.acquire().await?;
    assert!(error_of(touch(&locks, 0, BRIEFLY).await).is_retryable());
    let before = tests.load(SeqCst);
    let query = async {
        wait_until(PATIENCE, "eight grants", async || locks.snapshot().held.len() == 8).await?;
        drop(only_connection);
        let _connection = pool.acquire().await?;
        anyhow::Ok(tests.load(SeqCst) - before)
    };
    let (calls, position) = tokio::join!(join_all((1..=8).map(|id| touch(&locks, id, PATIENCE))), query);
    assert!(calls.iter().all(Result::is_ok), "{calls:?}");
    assert_eq!(position?, 9);
    Ok(())
}

#[zk_lock(path = "/account", once(name = "pay", key = "{key}"), wait = "0s", locks = locks, transactional)]
async fn pay(locks: &Locks, key: u32, #[tx] _tx: &mut PgConnection) -> Result<()> {
    Ok(())
}

#[tokio::test]
async fn lookups_queue_for_an_overloaded_pool_only_while_they_find_results() -> Result<()> {
    let (pool, _) = counting_pool().await?;
    let locks = in_memory(&pool).await?;
    pay(&locks, 0).await?;
    let _guard = locks.mutex("/account").timeout(None).acquire().await?;
    // This overloads the pool, and returns the result of a call that does not wait for a lookup.
    let immediate_result = async || {
        let _only_connection = pool.acquire().await.unwrap();
        assert!(error_of(touch(&locks, 0, BRIEFLY).await).is_retryable());
        pay(&locks, 1).now_or_never()
    };
    assert!(immediate_result().await.is_none());
    let is_skipped = async || {
        // The lookups count only if they have waited for more than half a second.
        let only_connection = pool.acquire().await.unwrap();
        let slow_query = sleep(2 * BRIEFLY).map(|()| drop(only_connection));
        tokio::join!(join_all((1..=16).map(|key| pay(&locks, key))), slow_query);
        immediate_result().await.is_some_and(|result| matches!(error_of(result), Error::Busy { .. }))
    };
    wait_until(PATIENCE, "a skipped lookup", is_skipped).await?;
    wait_until(PATIENCE, "the stored result", async || pay(&locks, 0).await.is_ok()).await?;
    assert!(immediate_result().await.is_none());
    Ok(())
}

#[tokio::test]
async fn g13_a_full_pool_is_not_blamed_on_the_server() -> Result<()> {
    let (pool, _) = counting_pool().await?;
    let locks = in_memory(&pool).await?;
    let _only_connection = pool.acquire().await?;
    let message = rejection(&locks, "the pool had no free connection").await;
    assert!(!message.contains("server") && !message.contains("failover"), "{message}");
    Ok(())
}

#[tokio::test]
async fn g13_a_rejection_names_the_connection_limit_of_a_role() -> Result<()> {
    let (_, url) = database(Postgres::shared().await?, "ALTER ROLE APP CONNECTION LIMIT 1").await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = in_memory(&pool).await?;
    let _only_connection = pool.acquire().await?;
    assert!(rejection(&locks, "too many connections").await.contains("for role"));
    Ok(())
}

/// Returns the first message that contains `cause`. On a slow machine, the test connection can time out.
async fn rejection(locks: &Locks, cause: &str) -> String {
    soon(cause, async {
        loop {
            let error = error_of(touch(locks, 0, BRIEFLY).await);
            assert!(error.is_retryable(), "{error}");
            if error.to_string().contains(cause) {
                return error.to_string();
            }
        }
    })
    .await
}
