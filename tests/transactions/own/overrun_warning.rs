//! Tests the warning for a call that exceeds its `timeout`.

use std::{
    future::pending,
    time::{Duration, Instant},
};

use zklock::{
    Error, Locks,
    sqlx::{SqliteConnection, SqlitePool},
};
use zklock_fixtures::{Outcome, alone, log};

/// The reaper wakes the body on another thread, where the body can end before the warning is written.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_body_is_not_blamed_on_the_pool() -> Outcome {
    if !alone() {
        return Ok(());
    }
    log::start();
    let locks = Locks::memory();

    for id in 0..200 {
        let guard = locks.mutex(format!("/slow/{id}")).timeout(None).acquire().await?;
        let call = tokio::spawn(async move {
            let body = async {
                guard.extend(Duration::from_millis(2))?;
                pending::<Result<(), Error>>().await
            };
            guard.run(body).await
        });
        assert!(matches!(call.await?, Err(Error::Overrun { .. })));
    }

    let warnings = log::count(&["/slow/", "past its timeout"]);
    assert!(warnings > 0);
    assert_eq!(log::count(&["/slow/", "past its timeout, stopping the body"]), warnings);
    Ok(())
}

/// The body blocks its thread, so the kept locks are still held when their deadline passes.
#[tokio::test(flavor = "multi_thread")]
async fn an_overrun_of_a_transaction_is_not_blamed_on_the_locks_that_it_keeps() -> Outcome {
    if !alone() {
        return Ok(());
    }
    log::start();
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    let locks = Locks::builder("memory:").pool(pool).default_timeout(Duration::from_secs(2)).await?;

    let body = async |tx: &mut SqliteConnection| {
        locks.mutex("/kept").until_commit(tx).await?;
        let deadline = Instant::now() + Duration::from_mins(1);
        while log::count(&["/kept", "released by force"]) == 0 {
            assert!(Instant::now() < deadline, "the reaper has not released the kept lock");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok::<_, Error>(())
    };
    assert!(matches!(Box::pin(locks.transaction(body)).await, Err(Error::Overrun { .. })));

    assert_eq!(log::count(&["past its timeout"]), 1);
    assert_eq!(log::count(&["without a lock was held past its timeout, stopping the body"]), 1);
    Ok(())
}
