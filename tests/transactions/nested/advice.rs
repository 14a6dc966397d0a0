//! An error names `until_commit = false` if a guess has caused it.

use std::{future::pending, time::Duration};

use zklock::{
    Error, Locks, TestClock,
    sqlx::{PgPool, Postgres},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, patient, soon};

use super::{Called, declared, guessed, outer, postgres_url};

#[track_caller]
fn check(called: Called, kind: fn(&Error) -> bool, is_guessed: bool) {
    let Err(Problem::Lock(error)) = called else { panic!("{called:?}") };
    assert!(kind(&error), "{error:?}");
    assert_eq!(error.to_string().contains("`until_commit = false`"), is_guessed, "{error}");
}

async fn keep(locks: &Locks, is_guessed: bool) -> Called {
    if is_guessed { guessed(locks, "inner", async { Ok(()) }).await } else { declared(locks).await }
}

#[zk_lock(path = "/inner", read, locks = locks)]
async fn reader(locks: &Locks, work: impl Future<Output = Called>) -> Called {
    work.await
}

#[tokio::test]
async fn a_lost_lock_and_an_upgrade_name_the_guess() -> Outcome {
    let locks = &patient("memory:").pool(PgPool::connect(&postgres_url().await?).await?).await?;
    for is_guessed in [true, false] {
        let lost = outer::<Postgres, _>(locks, async |_| {
            keep(locks, is_guessed).await?;
            let (admin, status) = (locks.admin(), locks.admin().show("/inner").await?);
            tokio::spawn(async move { admin.break_lock(&status.holders[0]).await });
            pending().await
        });
        check(soon("the loss", lost).await, |error| matches!(error, Error::Lost { .. }), is_guessed);
    }
    let upgraded = outer::<Postgres, _>(locks, async |_| {
        reader(locks, async { Ok(()) }).await?;
        Ok(locks.write("/inner").acquire().await.map(drop)?)
    });
    check(upgraded.await, |error| matches!(error, Error::WrongKind { .. }), true);
    Ok(())
}

#[tokio::test]
async fn an_overrun_that_the_outer_body_ignores_names_the_guess() -> Outcome {
    let (clock, pool) = (TestClock::new(), PgPool::connect(&postgres_url().await?).await?);
    let locks =
        &Locks::builder("memory:").grace(Duration::from_hours(100)).test_clock(&clock).pool(pool).await?;
    let is_overrun = |error: &Error| matches!(error, Error::Overrun { .. });
    let called = outer::<Postgres, _>(locks, async |_| {
        let slow = async {
            clock.advance(Duration::from_hours(2));
            pending().await
        };
        check(guessed(locks, "inner", slow).await, is_overrun, false);
        Ok(())
    });
    check(soon("the outer call", called).await, is_overrun, true);
    Ok(())
}

#[tokio::test]
async fn a_deadlock_names_the_guess() -> Outcome {
    let locks = &patient("memory:").pool(PgPool::connect(&postgres_url().await?).await?).await?;
    for is_guessed in [true, false] {
        let both_hold = tokio::sync::Barrier::new(2);
        let first = outer::<Postgres, _>(locks, async |_| {
            keep(locks, is_guessed).await?;
            both_hold.wait().await;
            Ok(locks.mutex("/other").acquire().await.map(drop)?)
        });
        let second = guessed(locks, "other", async {
            both_hold.wait().await;
            declared(locks).await
        });
        let (first, second) = soon("both calls", async { tokio::join!(first, second) }).await;
        check(first.and(second), |error| matches!(error, Error::Deadlock { .. }), is_guessed);
    }
    Ok(())
}
