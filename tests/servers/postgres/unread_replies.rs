//! Tests of PostgreSQL connections on which a body has left a reply unread. sqlx does not match
//! replies to requests, so it takes the stale reply for the reply to its next request.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, Connection as _, PgConnection, PgPool, Row as _, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{DropAt, Outcome, Problem, are_locks_in_database, poll_times, soon};
use zklock_testkit::Postgres;

/// An operation that a body abandons halfway, inside its own savepoint.
#[derive(Clone, Copy, Debug)]
enum Abandoned {
    Nothing,
    /// A `COPY FROM STDIN` that is neither finished nor aborted.
    Copy,
    /// A `COPY FROM STDIN` whose `finish()` is dropped before the reply arrives.
    EndOfCopy,
    /// A `COPY TO STDOUT` whose stream is dropped unread.
    CopyOut,
    /// A `COPY TO STDOUT` that the server refuses.
    RefusedCopyOut,
    /// A query that is dropped before its reply arrives.
    Query,
    /// Several statements that are dropped before the last reply arrives.
    Statements,
}

async fn abandon(what: Abandoned, tx: &mut PgConnection) -> Result<(), sqlx::Error> {
    let mut inner = tx.begin().await?;
    match what {
        Abandoned::Nothing => {}
        Abandoned::Copy => {
            let mut copy = inner.copy_in_raw("COPY lines FROM STDIN").await?;
            copy.send(&b"1\n"[..]).await?;
        }
        Abandoned::EndOfCopy => {
            let copy = inner.copy_in_raw("COPY lines FROM STDIN").await?;
            poll_times(1, DropAt::Once, copy.finish()).await;
        }
        Abandoned::CopyOut => {
            drop(inner.copy_out_raw("COPY (SELECT generate_series(1, 10)) TO STDOUT").await?);
        }
        Abandoned::RefusedCopyOut => {
            assert!(inner.copy_out_raw("COPY nothing TO STDOUT").await.is_err());
        }
        Abandoned::Query => {
            poll_times(
                1,
                DropAt::Once,
                sqlx::query("SELECT generate_series(1, 1000)").fetch_all(&mut *inner),
            )
            .await;
        }
        Abandoned::Statements => {
            poll_times(1, DropAt::Once, sqlx::raw_sql("SELECT 1; SELECT 2; SELECT 3").fetch_all(&mut *inner))
                .await;
        }
    }
    // The rollback may report the failure of the abandoned operation, which is expected.
    let _ = inner.rollback().await;
    Ok(())
}

/// Abandons `what`, then inserts orders. If `refused` is set, the orders violate a deferred foreign
/// key, so COMMIT fails.
#[zk_lock(path = "/import", locks = locks, timeout = "60s", transactional)]
async fn import(
    locks: &Locks,
    what: Abandoned,
    refused: bool,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Problem> {
    abandon(what, tx).await?;
    let account = if refused { "99" } else { "1" };
    // Ignore the results, because a connection that is one reply behind may report a stale error.
    for _ in 0..2 {
        let insert = format!("INSERT INTO orders VALUES (1, {account})");
        let _ = sqlx::raw_sql(sqlx::AssertSqlSafe(insert)).execute(&mut *tx).await;
    }
    Ok(())
}

async fn shop() -> Outcome<(PgPool, Locks, String)> {
    let server = Postgres::shared().await?;
    let url = server.create_database("answers").await?;
    server
        .sql(
            &url,
            "CREATE TABLE lines (n BIGINT); CREATE TABLE accounts (id BIGINT PRIMARY KEY); INSERT INTO accounts VALUES (1); \
             CREATE TABLE orders (id BIGINT, account BIGINT REFERENCES accounts DEFERRABLE INITIALLY DEFERRED)",
        )
        .await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = Locks::builder(if are_locks_in_database() { &url } else { "memory:" })
        .pool(pool.clone())
        .connect()
        .await?;
    Ok((pool, locks, url))
}

/// Checks that the pool's next borrower receives the replies to its own queries.
async fn assert_replies_match(pool: &PgPool) -> Outcome {
    for number in 1..=3_i64 {
        let answer: i64 = sqlx::query_scalar("SELECT $1").bind(number).fetch_one(pool).await?;
        assert_eq!(answer, number, "the answer to another question");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_connection_with_an_unread_reply_reports_no_false_commit() -> Outcome {
    for what in [Abandoned::Copy, Abandoned::EndOfCopy, Abandoned::CopyOut, Abandoned::RefusedCopyOut] {
        for refused in [true, false] {
            let (pool, locks, url) = shop().await?;
            let result = soon("an answer", import(&locks, what, refused)).await;
            let orders = Postgres::shared().await?.sql(&url, "SELECT count(*) FROM orders").await?;
            match &result {
                // The call can succeed if sqlx has caught up with the replies by itself.
                Ok(()) => assert!(orders != "0" && !refused, "{what:?}: nothing was committed"),
                // The error is `TransactionEnded` if the database is too slow to report the
                // outcome.
                Err(Problem::Lock(error @ (Error::NotCommitted { .. } | Error::TransactionEnded { .. }))) => {
                    assert_eq!(orders, "0", "{what:?}: {error}");
                }
                Err(error) => panic!("{what:?}: {error:?}"),
            }
            assert_replies_match(&pool).await?;
        }
    }
    Ok(())
}

/// Abandons `what`, and then places an order for the id that the last of three queries returns.
#[zk_lock(path = "/import", locks = locks, timeout = "60s", transactional)]
async fn order_last(locks: &Locks, what: Abandoned, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
    abandon(what, tx).await?;

    let mut rows = Vec::new();
    for text in ["SELECT 1", "SELECT 2", "SELECT 3"] {
        rows = sqlx::raw_sql(text).fetch_all(&mut *tx).await.unwrap_or_default();
    }
    let id: i32 = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;

    let insert = format!("INSERT INTO orders VALUES ({id}, 1)");
    sqlx::raw_sql(sqlx::AssertSqlSafe(insert)).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn g12_a_body_that_has_read_the_reply_to_another_query_commits_nothing() -> Outcome {
    for what in [Abandoned::Copy, Abandoned::RefusedCopyOut] {
        let (_pool, locks, url) = shop().await?;
        let result = soon("a call", order_last(&locks, what)).await;

        let orders = Postgres::shared().await?.sql(&url, "SELECT id FROM orders").await?;
        assert_eq!(orders, if result.is_ok() { "3" } else { "" }, "{what:?}: {result:?}");
    }
    Ok(())
}

/// When the body fails, a connection that is one reply behind must not reach the pool's next
/// borrower either.
#[tokio::test]
async fn g12_a_connection_with_an_unread_reply_is_not_reused() -> Outcome {
    for what in [Abandoned::Copy, Abandoned::EndOfCopy, Abandoned::CopyOut, Abandoned::RefusedCopyOut] {
        let (pool, locks, _) = shop().await?;
        let call = locks.scope(fail(what));
        assert!(matches!(soon("an answer", call).await, Err(Problem::Own(_))), "{what:?}");
        assert_replies_match(&pool).await?;
    }
    Ok(())
}

#[zk_lock(path = "/import", timeout = "60s", transactional)]
async fn fail(what: Abandoned, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
    abandon(what, tx).await?;
    Err(Problem::Own("the body failed"))
}

/// sqlx keeps track of the pending replies of ordinary queries, so dropping one is harmless.
#[tokio::test]
async fn g12_a_dropped_query_does_not_affect_the_commit() -> Outcome {
    for what in [Abandoned::Nothing, Abandoned::Query, Abandoned::Statements] {
        let (pool, locks, url) = shop().await?;
        soon("a call", import(&locks, what, false)).await?;
        assert_eq!(
            Postgres::shared().await?.sql(&url, "SELECT count(*) FROM orders").await?,
            "2",
            "{what:?}"
        );
        assert!(soon("a refusal", import(&locks, what, true)).await.is_err(), "{what:?}");
        assert_replies_match(&pool).await?;
    }
    Ok(())
}

/// The server may send a notification between a request and its reply. zklock must not mistake it
/// for a stale reply.
#[tokio::test]
async fn g12_a_notification_is_not_mistaken_for_an_unread_reply() -> Outcome {
    let (pool, locks, url) = shop().await?;
    sqlx::raw_sql("LISTEN news").execute(&pool).await?;
    let server = Postgres::shared().await?;
    for orders in 1..=5 {
        server.sql(&url, "NOTIFY news").await?;
        soon("a call", import(&locks, Abandoned::Nothing, false)).await?;
        assert_eq!(server.sql(&url, "SELECT count(*) FROM orders").await?, (2 * orders).to_string());
    }
    Ok(())
}

#[zk_lock(path = "/limits", locks = locks, timeout = "60s", transactional)]
async fn limits(locks: &Locks, #[tx] tx: &mut PgConnection) -> Result<String, Problem> {
    Ok(sqlx::query_scalar(LIMITS).fetch_one(tx).await?)
}

#[zk_lock(path = "/limits", locks = locks, timeout = "60s", transactional(unfenced))]
async fn limits_unfenced(locks: &Locks, #[tx] tx: &mut PgConnection) -> Result<String, Problem> {
    Ok(sqlx::query_scalar(LIMITS).fetch_one(tx).await?)
}

const LIMITS: &str = "SELECT concat_ws(' ', extract(epoch from current_setting('statement_timeout')::interval)::int, \
                      extract(epoch from current_setting('lock_timeout')::interval)::int, \
                      extract(epoch from current_setting('idle_in_transaction_session_timeout')::interval)::int)";

/// zklock must not raise a timeout that the operator has set lower than the lock's limit. It lowers
/// timeouts that are unset or higher.
#[tokio::test]
async fn g06_lower_timeouts_of_the_operator_are_kept() -> Outcome {
    let (pool, locks, url) = shop().await?;
    let database = url.rsplit('/').next().unwrap_or_default();
    Postgres::shared()
        .await?
        .sql(
            &url,
            &format!(
                "DO $$ BEGIN EXECUTE 'ALTER DATABASE \"{database}\" SET statement_timeout = ''20s'''; \
                 EXECUTE 'ALTER DATABASE \"{database}\" SET lock_timeout = ''2h'''; END $$"
            ),
        )
        .await?;
    // Discard the pooled connection, which was opened before the settings changed.
    pool.acquire().await?.close_on_drop();
    let parse = |limits: String| -> Outcome<Vec<Duration>> {
        limits.split(' ').map(|limit| Ok(Duration::from_secs(limit.parse()?))).collect()
    };
    for limits in [limits(&locks).await?, limits_unfenced(&locks).await?] {
        let [statement, lock, idle] = parse(limits.clone())?[..] else { panic!("{limits}") };
        assert_eq!(statement, Duration::from_secs(20));
        // Both are at most the rest of the lock's minute. The idle timeout also includes the grace
        // period and a small margin.
        assert!(!lock.is_zero() && lock <= Duration::from_mins(1), "{lock:?}");
        assert!(!idle.is_zero() && idle <= Duration::from_secs(62), "{idle:?}");
    }
    let after: String = sqlx::query_scalar(LIMITS).fetch_one(&pool).await?;
    assert_eq!(after, "20 7200 0", "the session has kept something");
    Ok(())
}

zklock_fixtures::also_with_locks_in_database! {
    g12_a_connection_with_an_unread_reply_reports_no_false_commit
    g12_a_connection_with_an_unread_reply_is_not_reused
    g12_a_dropped_query_does_not_affect_the_commit
    g12_a_notification_is_not_mistaken_for_an_unread_reply
    g06_lower_timeouts_of_the_operator_are_kept
}
