//! Connections on which something is left unread. The driver takes whatever comes next for the answer to its last question.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, Connection as _, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_testkit::Postgres;

use crate::support::{DropAt, Outcome, Problem, are_locks_in_database, poll_times, soon};

/// What a body gives up half-way, in a savepoint of its own.
#[derive(Clone, Copy, Debug)]
enum GivesUp {
    Nothing,
    /// A COPY into the database, neither finished nor aborted.
    Copy,
    /// The end of one, before its answer is there.
    EndOfCopy,
    /// A COPY out of the database, after its beginning.
    CopyOut,
    /// None: it is refused.
    RefusedCopyOut,
    /// A query, before its answer is there.
    Query,
    /// Several statements, before the last of them is answered.
    Statements,
}

async fn give_up(what: GivesUp, tx: &mut PgConnection) -> Result<(), sqlx::Error> {
    let mut inner = tx.begin().await?;
    match what {
        GivesUp::Nothing => {}
        GivesUp::Copy => {
            let mut copy = inner.copy_in_raw("COPY lines FROM STDIN").await?;
            copy.send(&b"1\n"[..]).await?;
        }
        GivesUp::EndOfCopy => {
            let copy = inner.copy_in_raw("COPY lines FROM STDIN").await?;
            poll_times(1, DropAt::Once, copy.finish()).await;
        }
        GivesUp::CopyOut => {
            drop(inner.copy_out_raw("COPY (SELECT generate_series(1, 10)) TO STDOUT").await?);
        }
        GivesUp::RefusedCopyOut => {
            assert!(inner.copy_out_raw("COPY nothing TO STDOUT").await.is_err());
        }
        GivesUp::Query => {
            poll_times(
                1,
                DropAt::Once,
                sqlx::query("SELECT generate_series(1, 1000)").fetch_all(&mut *inner),
            )
            .await;
        }
        GivesUp::Statements => {
            poll_times(1, DropAt::Once, sqlx::raw_sql("SELECT 1; SELECT 2; SELECT 3").fetch_all(&mut *inner))
                .await;
        }
    }
    // Says that what was given up has failed, which is known.
    let _ = inner.rollback().await;
    Ok(())
}

/// Orders an account that does not exist if `refused`, which the database notices at COMMIT.
#[zk_lock(path = "/import", locks = locks, timeout = "60s", transactional)]
async fn import(
    locks: &Locks,
    what: GivesUp,
    refused: bool,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Problem> {
    give_up(what, tx).await?;
    let account = if refused { "99" } else { "1" };
    // What is behind by an answer may say that it has failed.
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

/// The pool's next borrower asks and gets the answer to that.
async fn answers_what_it_is_asked(pool: &PgPool) -> Outcome {
    for number in 1..=3_i64 {
        let answer: i64 = sqlx::query_scalar("SELECT $1").bind(number).fetch_one(pool).await?;
        assert_eq!(answer, number, "the answer to another question");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_connection_that_is_an_answer_behind_commits_nothing() -> Outcome {
    for what in [GivesUp::Copy, GivesUp::EndOfCopy, GivesUp::CopyOut, GivesUp::RefusedCopyOut] {
        for refused in [true, false] {
            let (pool, locks, url) = shop().await?;
            let told = soon("an answer", import(&locks, what, refused)).await;
            let orders = Postgres::shared().await?.sql(&url, "SELECT count(*) FROM orders").await?;
            match &told {
                // Where the driver has caught up by itself.
                Ok(()) => assert!(orders != "0" && !refused, "{what:?}: nothing was committed"),
                // The second where the database has no time to say what became of it.
                Err(Problem::Lock(error @ (Error::NotCommitted { .. } | Error::TransactionEnded { .. }))) => {
                    assert_eq!(orders, "0", "{what:?}: {error}");
                }
                Err(error) => panic!("{what:?}: {error:?}"),
            }
            answers_what_it_is_asked(&pool).await?;
        }
    }
    Ok(())
}

/// The same where the body fails: its connection goes back to the pool, or not.
#[tokio::test]
async fn g12_a_connection_that_is_an_answer_behind_is_not_used_again() -> Outcome {
    for what in [GivesUp::Copy, GivesUp::EndOfCopy, GivesUp::CopyOut, GivesUp::RefusedCopyOut] {
        let (pool, locks, _) = shop().await?;
        let call = locks.scope(fail(what));
        assert!(matches!(soon("an answer", call).await, Err(Problem::Own(_))), "{what:?}");
        answers_what_it_is_asked(&pool).await?;
    }
    Ok(())
}

#[zk_lock(path = "/import", timeout = "60s", transactional)]
async fn fail(what: GivesUp, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
    give_up(what, tx).await?;
    Err(Problem::Own("the body failed"))
}

/// What the driver does keep count of.
#[tokio::test]
async fn g12_a_query_that_is_given_up_does_no_harm() -> Outcome {
    for what in [GivesUp::Nothing, GivesUp::Query, GivesUp::Statements] {
        let (pool, locks, url) = shop().await?;
        soon("a call", import(&locks, what, false)).await?;
        assert_eq!(
            Postgres::shared().await?.sql(&url, "SELECT count(*) FROM orders").await?,
            "2",
            "{what:?}"
        );
        assert!(soon("a refusal", import(&locks, what, true)).await.is_err(), "{what:?}");
        answers_what_it_is_asked(&pool).await?;
    }
    Ok(())
}

/// The server may speak of it between a question and its answer.
#[tokio::test]
async fn g12_a_connection_that_listens_commits() -> Outcome {
    let (pool, locks, url) = shop().await?;
    sqlx::raw_sql("LISTEN news").execute(&pool).await?;
    let server = Postgres::shared().await?;
    for orders in 1..=5 {
        server.sql(&url, "NOTIFY news").await?;
        soon("a call", import(&locks, GivesUp::Nothing, false)).await?;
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

/// What an operator allows is not raised to what the lock allows; what he does not limit, or less, is.
#[tokio::test]
async fn g06_an_operators_lower_limits_stay() -> Outcome {
    let (pool, locks, url) = shop().await?;
    let database = url.rsplit('/').next().unwrap_or_default();
    Postgres::shared()
        .await?
        .sql(
            &url,
            &format!(
                "DO $$ BEGIN EXECUTE 'ALTER DATABASE \"{database}\" SET statement_timeout = ''2s'''; \
                 EXECUTE 'ALTER DATABASE \"{database}\" SET lock_timeout = ''2h'''; END $$"
            ),
        )
        .await?;
    // Its connection is older than that.
    pool.acquire().await?.close_on_drop();
    let told = |limits: String| -> Outcome<Vec<Duration>> {
        limits.split(' ').map(|limit| Ok(Duration::from_secs(limit.parse()?))).collect()
    };
    for limits in [limits(&locks).await?, limits_unfenced(&locks).await?] {
        let [statement, lock, idle] = told(limits.clone())?[..] else { panic!("{limits}") };
        assert_eq!(statement, Duration::from_secs(2));
        // At most what is left of the minute, and then the grace and a little more, rounded.
        assert!(!lock.is_zero() && lock <= Duration::from_mins(1), "{lock:?}");
        assert!(!idle.is_zero() && idle <= Duration::from_secs(62), "{idle:?}");
    }
    let after: String = sqlx::query_scalar(LIMITS).fetch_one(&pool).await?;
    assert_eq!(after, "2 7200 0", "the session has kept something");
    Ok(())
}
