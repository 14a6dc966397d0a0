//! A call does not repeat its attempt at a transaction lock if the path's queue is known to be slow.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{MySqlConnection, MySqlPool, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    Outcome,
    store::{Store, at},
    until,
};
use zklock_testkit::Proxy;

/// On a slow machine, a fair call has no time for a second attempt anyway, so this also tests an unfair one.
#[tokio::test]
async fn a_transactional_call_joins_a_slow_queue_after_one_attempt() -> Outcome {
    #[zk_lock(path = "/backlog", locks = locks, wait = "5m", transactional)]
    async fn fair(locks: &Locks, #[tx] _tx: &mut MySqlConnection) -> Result<(), Error> {
        Ok(())
    }

    #[zk_lock(path = "/backlog", locks = locks, wait = "5m", fair = false, transactional)]
    async fn unfair(locks: &Locks, #[tx] _tx: &mut MySqlConnection) -> Result<(), Error> {
        Ok(())
    }

    for is_fair in [true, false] {
        let store = Store::mariadb().await?;
        let proxy = Proxy::start(&store.url).await?;
        let pool = MySqlPool::connect(&proxy.url(&store.url)).await?;
        let locks = Locks::database(pool).default_timeout(None).await?;

        let call = async || {
            let paid = if is_fair { fair(&locks).await } else { unfair(&locks).await };
            Ok(paid?)
        };
        let attempts = count_before_queueing(&store, &locks, &proxy, "INTO @zklock_gate", call).await?;
        // A call that waits too long for its connection makes no attempt.
        assert!(attempts <= 1, "the call made {attempts} attempts (fair: {is_fair})");
    }
    Ok(())
}

#[tokio::test]
async fn a_transactional_call_on_postgres_joins_a_slow_queue_after_one_attempt() -> Outcome {
    #[zk_lock(path = "/backlog", locks = locks, wait = "5m", transactional)]
    async fn fair(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    #[zk_lock(path = "/backlog", locks = locks, wait = "5m", fair = false, transactional)]
    async fn unfair(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    for is_fair in [true, false] {
        let store = Store::postgres().await?;
        let proxy = Proxy::start(&store.url).await?;
        let pool = PgPool::connect(&proxy.url(&store.url)).await?;
        let locks = Locks::database(pool).default_timeout(None).await?;

        let call = async || {
            let paid = if is_fair { fair(&locks).await } else { unfair(&locks).await };
            Ok(paid?)
        };
        let attempts = count_before_queueing(&store, &locks, &proxy, "zklock_begin_v3(", call).await?;
        assert!(attempts <= 1, "the call made {attempts} attempts (fair: {is_fair})");
    }
    Ok(())
}

#[tokio::test]
async fn an_until_commit_call_joins_a_slow_queue_after_one_attempt() -> Outcome {
    #[zk_lock(path = "/backlog", locks = locks, wait = "5m", until_commit = tx)]
    async fn lock(locks: &Locks, tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    // With one connection, the proxy counts no request that only prepares the statement.
    let store = Store::postgres().await?;
    let proxy = Proxy::start(&store.url).await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&proxy.url(&store.url)).await?;
    let locks = at(&store.url).await?;

    let call = async || {
        let mut tx = pool.begin().await?;
        lock(&locks, &mut tx).await?;
        Ok(tx.commit().await?)
    };
    let attempts = count_before_queueing(&store, &locks, &proxy, "zklock_until_commit_v2($1", call).await?;
    assert_eq!(attempts, 1);
    Ok(())
}

/// Returns how many requests with this `text` a call sends before it joins the queue, after another call
/// of its process has waited there for a second.
async fn count_before_queueing(
    store: &Store,
    locks: &Locks,
    proxy: &Proxy,
    text: &'static str,
    call: impl AsyncFn() -> Outcome,
) -> Outcome<u64> {
    // The first calls create the tables and prepare the statements. They also prove that `text` occurs.
    Box::pin(call()).await?;
    let earlier = proxy.count(text);
    until("two attempts", async || {
        Box::pin(call()).await.unwrap();
        earlier.seen() >= 2
    })
    .await?;

    let other = at(&store.url).await?;
    let guard = other.mutex("/backlog").acquire().await?;
    let has_entries = async |count| other.inspect("/backlog").await.unwrap().len() == count;

    let refused = locks.mutex("/backlog").wait(Duration::from_secs(1)).acquire().await;
    assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
    until("the waiter to leave", async || has_entries(1).await).await?;

    let requests = proxy.count(text);
    let count = async {
        until("the call to join the queue", async || has_entries(2).await).await?;
        let seen = requests.seen();
        guard.release().await?;
        Ok(seen)
    };
    let (called, seen) = tokio::join!(Box::pin(call()), count);
    called.and(seen)
}
