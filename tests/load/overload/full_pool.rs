//! Calls that have their locks, and find the pool full.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use anyhow::Result;
use futures_util::{FutureExt as _, future::join_all, poll};
use tokio::time::timeout;
use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE,
    hosted::{connect, database, error_of, in_memory, touch},
    soon,
};
use zklock_testkit::{Postgres, wait_until};

const BRIEFLY: Duration = Duration::from_millis(300);

#[zk_lock(path = "/orders/{id}", wait = BRIEFLY, timeout = BRIEFLY, locks = locks, transactional)]
async fn touch_briefly(locks: &Locks, id: u32, #[tx] _tx: &mut PgConnection) -> Result<()> {
    Ok(())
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
    let cancelled = join_all((0..2).map(|id| timeout(BRIEFLY, touch(&locks, id, PATIENCE))));
    let rejected = join_all((2..3).map(|id| touch_briefly(&locks, id)));
    let (cancelled, rejected) = tokio::join!(cancelled, rejected);
    assert!(cancelled.iter().all(Result::is_err) && rejected.iter().all(Result::is_err));
    drop(only_connection);
    let _connection = pool.acquire().await?;
    assert_eq!(tests.load(SeqCst), before + 1);
    Ok(())
}

#[tokio::test]
async fn g13_a_holder_gives_its_lock_back_and_waits_for_the_pool_beyond_its_timeout() -> Result<()> {
    let (pool, _) = counting_pool().await?;
    let locks = in_memory(&pool).await?;

    // On a slow machine, the test connection can take the rest of the `timeout`, and the call then fails.
    for timeout in [2, 8, 32].map(Duration::from_secs) {
        let only_connection = pool.acquire().await?;
        let other_holder = async {
            let guard = locks.mutex("/orders/1").acquire().await?;
            tokio::time::sleep(timeout / 2).await;
            drop((guard, only_connection));
            anyhow::Ok(())
        };

        let (call, other_holder) = tokio::join!(biased; touch(&locks, 1, timeout), other_holder);
        other_holder?;
        if call.is_ok() {
            return Ok(());
        }
    }
    anyhow::bail!("each call has failed at its `timeout`")
}

#[zk_lock(path = "/account", once(name = "pay", key = "{key}"), wait = "0s", locks = locks, transactional)]
async fn pay(locks: &Locks, key: u32, #[tx] _tx: &mut PgConnection) -> Result<()> {
    Ok(())
}

#[tokio::test]
async fn a_busy_call_skips_its_lookup_only_while_calls_are_parked() -> Result<()> {
    let (pool, _) = counting_pool().await?;
    let locks = in_memory(&pool).await?;
    pay(&locks, 0).await?;
    let _guard = locks.mutex("/account").acquire().await?;
    wait_until(PATIENCE, "the stored result", async || pay(&locks, 0).await.is_ok()).await?;

    let _only_connection = pool.acquire().await?;
    assert!(pay(&locks, 0).now_or_never().is_none(), "the repeat has not looked for its result");

    // A call for a path that has a waiter needs no slot, and an inner call goes before the parked ones.
    let mut waiter = pin!(locks.mutex("/account").transaction(async |_: &mut PgConnection| anyhow::Ok(())));
    let mut others = pin!(join_all((0..5).map(|id| touch(&locks, id, PATIENCE))));
    let outer = locks.mutex("/outer").acquire().await?;
    assert!(poll!(&mut waiter).is_pending() && poll!(&mut others).is_pending());

    let repeat = outer.run(async { pay(&locks, 0).now_or_never() }).await?;
    assert!(repeat.is_some_and(|result| matches!(error_of(result), Error::Busy { .. })));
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
            let error = error_of(touch_briefly(locks, 0).await);
            assert!(error.is_retryable(), "{error}");
            if error.to_string().contains(cause) {
                return error.to_string();
            }
        }
    })
    .await
}
