//! At READ COMMITTED, a joined call creates the fence row of a new path in the statement that waits for that row.

use tokio::sync::oneshot;
use zklock::{
    Error, Locks,
    sqlx::{self, Executor as _, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, with_long_limits};
use zklock_testkit::wait_until;

use super::{Outcome, database, touch};

const RAISE_FLOOR: &str = r"UPDATE zklock_fence SET token = '\xfffe' WHERE path LIKE 'floor:%'";

#[zk_lock(path = "/stock/new", locks = locks, transactional, wait = "1s")]
async fn reserve(locks: &Locks, #[tx(join)] tx: &mut PgConnection) -> Outcome<String> {
    Ok(sqlx::query_scalar("SHOW lock_timeout").fetch_one(tx).await?)
}

/// Lets `reserve` join a transaction that zklock has begun.
async fn reserve_joined(locks: &Locks) -> Outcome<String> {
    Box::pin(locks.transaction(async |tx: &mut PgConnection| reserve(locks, tx).await)).await
}

/// Returns a service whose fence table has its floor row.
async fn open() -> Outcome<(Locks, PgPool)> {
    let (_, url) = database().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).await?;
    touch(&locks, 0).await?;
    Ok((locks, pool))
}

async fn count(pool: &PgPool, query: &'static str) -> i64 {
    sqlx::query_scalar(query).fetch_one(pool).await.unwrap()
}

#[tokio::test]
async fn the_new_row_has_the_token_and_the_body_keeps_its_lock_timeout() -> Outcome {
    let (locks, pool) = open().await?;
    let body = async |tx: &mut PgConnection| {
        tx.execute("SET LOCAL lock_timeout = '7s'").await?;
        reserve(&locks, tx).await
    };

    assert_eq!(Box::pin(locks.transaction(body)).await?, "7s");

    let written = "SELECT count(*) FROM zklock_fence WHERE path = '/stock/new' \
                   AND (length(token), length(attempt), length(writer)) = (14, 16, 16)";
    assert_eq!(count(&pool, written).await, 1);
    Ok(())
}

/// The second instance has its own locks in memory, so it gets the path as if the first one had lost it.
#[tokio::test]
async fn g02_an_uncommitted_new_row_keeps_the_next_holder_out() -> Outcome {
    let (first, pool) = open().await?;
    let second = with_long_limits("memory:").pool(pool).await?;
    let (reserved, has_reserved) = oneshot::channel();
    let (commit, may_commit) = oneshot::channel();

    let hold = first.transaction(async |tx: &mut PgConnection| {
        reserve(&first, tx).await?;
        reserved.send(()).unwrap();
        anyhow::Ok(may_commit.await?)
    });
    let overtake = async {
        has_reserved.await?;
        let refused: Error = reserve_joined(&second).await.unwrap_err().downcast()?;
        assert!(matches!(refused, Error::Busy { .. }), "{refused}");
        commit.send(()).unwrap();
        Ok(())
    };
    tokio::try_join!(Box::pin(hold), overtake)?;

    reserve_joined(&second).await.map(drop)
}

#[tokio::test]
async fn g02_a_new_path_starts_at_the_floor() -> Outcome {
    let (locks, pool) = open().await?;
    pool.execute(RAISE_FLOOR).await?;

    let refused: Error = reserve_joined(&locks).await.unwrap_err().downcast()?;

    assert!(matches!(refused, Error::Fenced { .. }), "{refused}");
    Ok(())
}

/// A trigger holds the insert back. Meanwhile the floor rises, as it does when a sweep deletes a newer holder's row.
#[tokio::test]
async fn g02_a_floor_that_rises_during_the_insert_rejects_the_holder() -> Outcome {
    let (locks, pool) = open().await?;
    // The trigger's own setting keeps the call's limit from ending that wait.
    let trigger = "CREATE FUNCTION hold_back() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 AS \
                   'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END'; \
                   CREATE TRIGGER hold_back BEFORE INSERT ON zklock_fence FOR EACH ROW EXECUTE FUNCTION hold_back()";
    pool.execute(trigger).await?;
    let mut sweep = pool.begin_with("BEGIN; SELECT pg_advisory_xact_lock(1)").await?;

    let raise = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity \
                       WHERE datname = current_database() AND wait_event = 'advisory'";
        wait_until(PATIENCE, "the insert", async || count(&pool, waiting).await == 1).await?;
        sweep.execute(RAISE_FLOOR).await?;
        anyhow::Ok(sweep.commit().await?)
    };
    let (refused, raised) = tokio::join!(reserve_joined(&locks), raise);

    raised?;
    let refused: Error = refused.unwrap_err().downcast()?;
    assert!(matches!(refused, Error::Fenced { .. }), "{refused}");
    Ok(())
}
