//! Tests what remains of a joined call that has not succeeded: its writes, its lock and its error.

use std::{future::pending, time::Duration};

use anyhow::{Result, bail};
use futures_util::poll;
use tokio::sync::Notify;
use zklock::{Error, Locks, TestClock, may_have_committed, sqlx, zk_lock};
use zklock_fixtures::{Outcome, early_commit, patient, queued, shop::run, soon, with_long_limits};

use super::{
    Connection, Database, empty_database,
    inner::{copies, create_tables, insert},
    transaction::in_transaction,
};

const NAME: &str = <Database as sqlx::Database>::NAME;

const TIMEOUT: Duration = Duration::from_hours(1);

/// The entry that the outer body writes before its call.
const OUTER: i64 = 1;

/// The entry that the body writes.
const INNER: i64 = 2;

#[zk_lock(path = "/account", timeout = TIMEOUT, locks = locks, transactional(commit_if = overrun))]
async fn finish_late(locks: &Locks, clock: TestClock, #[tx(join)] tx: &mut Connection) -> Result<TestClock> {
    insert(tx, INNER).await?;
    Ok(clock)
}

/// Lets the `timeout` pass after the body has returned, and then asks for a commit.
fn overrun(result: &Result<TestClock>) -> bool {
    result.as_ref().inspect(|clock| clock.advance(TIMEOUT)).is_ok()
}

#[tokio::test]
async fn g06_a_joined_call_is_undone_if_its_timeout_passes_just_after_its_body() -> Result<()> {
    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let clock = TestClock::new();
    let locks = with_long_limits("memory:").test_clock(&clock).pool(pool.clone()).await?;

    // On a slow machine, the call may stop waiting for its rollback. The outer body must then give up.
    let body = async |tx: &mut Connection| {
        insert(tx, OUTER).await?;
        let error = finish_late(&locks, clock.clone(), tx).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::Overrun { .. })), "{error}");
        if may_have_committed(&*error) { Err(error) } else { Ok(()) }
    };

    for _ in 0..20 {
        if in_transaction(&locks, body).await.is_ok() {
            assert_eq!((copies(&pool, OUTER).await?, copies(&pool, INNER).await?), (1, 0));
            return Ok(());
        }
    }
    bail!("no call has confirmed its rollback")
}

/// The way in which the body of a joined call ends without success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Error,
    Overrun,
    Drop,
}

#[zk_lock(path = "/account", timeout = TIMEOUT, locks = locks, transactional)]
async fn write_and(
    locks: &Locks,
    then: impl AsyncFnOnce(&mut Connection) -> Result<()>,
    #[tx(join)] tx: &mut Connection,
) -> Result<()> {
    insert(tx, INNER).await?;
    then(tx).await
}

/// Makes a joined call that ends as `ending` says.
async fn end_as(ending: Ending, locks: &Locks, clock: &TestClock, tx: &mut Connection) {
    let has_written = Notify::new();
    let then = async |_: &mut Connection| {
        match ending {
            Ending::Error => bail!("declined"),
            Ending::Overrun => clock.advance(TIMEOUT),
            Ending::Drop => has_written.notify_one(),
        }
        pending().await
    };

    tokio::select! {
        result = Box::pin(write_and(locks, then, tx)) => assert!(result.is_err()),
        () = has_written.notified() => {}
    }
}

#[tokio::test]
async fn g04_the_lock_of_a_joined_call_lasts_however_the_call_ends() -> Outcome {
    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let clock = &TestClock::new();
    let locks = &patient("memory:").grace(100 * TIMEOUT).test_clock(clock).pool(pool.clone()).await?;

    for ending in [Ending::Error, Ending::Overrun, Ending::Drop] {
        let mut was_held = false;
        let body = async |tx: &mut Connection| {
            end_as(ending, locks, clock, tx).await;
            clock.advance(2 * TIMEOUT);
            insert(tx, OUTER).await?;
            was_held = tokio::spawn(locks.mutex("/account").try_acquire()).await??.is_none();
            anyhow::Ok(())
        };

        let result = soon("the transaction", in_transaction(locks, body)).await;
        assert!(was_held, "{ending:?}: {result:?}");
        // On a slow machine, a call that has overrun may stop waiting for its rollback, and so prevent the commit.
        assert!(result.is_ok() || ending == Ending::Overrun, "{ending:?}: {result:?}");
        assert_eq!(copies(&pool, INNER).await?, 0, "{ending:?}");
        queued(locks, "/account", 0).await?;
    }
    Ok(())
}

#[zk_lock(path = "/fees", locks = locks, transactional(requires_new))]
async fn charge_fee(locks: &Locks, #[tx] _tx: &mut Connection) -> Result<()> {
    Ok(())
}

/// Runs a transaction that begins with `first`, and then passes on the error of a joined call that has overrun during a
/// statement. Such a call cannot confirm its own rollback.
async fn overrun_after(first: impl AsyncFnOnce(&Locks, &mut Connection) -> Result<()>) -> Outcome<Error> {
    const TAKE_SEAT: &str = "INSERT INTO seats VALUES (1)";

    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let clock = &TestClock::new();
    let locks = &patient("memory:").grace(100 * TIMEOUT).test_clock(clock).pool(pool.clone()).await?;

    // The statement waits for the same key of another transaction.
    sqlx::raw_sql("CREATE TABLE seats (id int PRIMARY KEY)").execute(&pool).await?;
    let mut rival = pool.begin().await?;
    sqlx::raw_sql(TAKE_SEAT).execute(&mut *rival).await?;

    let overrun = async |tx: &mut Connection| {
        let mut statement = Box::pin(sqlx::raw_sql(TAKE_SEAT).execute(tx));
        assert!(poll!(&mut statement).is_pending());
        clock.advance(TIMEOUT);
        pending().await
    };
    let body = async |tx: &mut Connection| {
        first(locks, tx).await?;
        let result = write_and(locks, overrun, tx).await;
        rival.rollback().await?;
        result
    };
    Ok(soon("the error", in_transaction(locks, body)).await.unwrap_err().downcast()?)
}

#[tokio::test]
async fn g12_an_inner_error_admits_a_commit_only_if_the_outer_rollback_has_left_one() -> Outcome {
    // SQLite has no second writer, which the rival and `requires_new` need.
    if NAME == "SQLite" {
        return Ok(());
    }

    let error = Box::pin(overrun_after(async |_, tx| Ok(insert(tx, OUTER).await?))).await?;
    assert!(matches!(error, Error::Overrun { rolled_back: false, .. }), "{error:?}");
    assert!(!error.may_have_committed(), "{error}");
    assert!(!error.to_string().contains("check the data"), "{error}");

    let error = Box::pin(overrun_after(async |locks, _| charge_fee(locks).await)).await?;
    assert!(error.may_have_committed() && !error.is_retryable(), "{error}");

    let commit =
        if NAME == "MySQL" { "DROP TABLE IF EXISTS drafts; BEGIN" } else { early_commit::<Database>() };
    let error = Box::pin(overrun_after(async |_, tx| Ok(run(tx, commit).await?))).await?;
    assert!(error.may_have_committed() && !error.is_retryable(), "{error}");
    Ok(())
}
