//! Tests the warnings for a call that exceeds its `timeout` or loses its locks.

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

/// Blocks the thread until the reaper has released all locks.
fn block_until_released(locks: &Locks) {
    let deadline = Instant::now() + Duration::from_mins(1);
    while !locks.snapshot().held.is_empty() {
        assert!(Instant::now() < deadline, "the reaper has not released the locks");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn paths(prefix: &str) -> Vec<String> {
    (0..20).map(|id| format!("{prefix}/{id}")).collect()
}

#[tokio::test]
async fn a_list_logs_each_event_once() -> Outcome {
    log::start();
    let locks = Locks::builder("memory:").default_timeout(None).grace(Duration::from_millis(50)).await?;

    let guard = locks.all(paths("/blocked-list")).acquire().await?;
    let body = async { guard.extend(Duration::from_millis(10)).map(|()| block_until_released(&locks)) };
    assert!(matches!(guard.run(body).await, Err(Error::Overrun { .. })));

    for event in ["past its timeout, stopping the body", "does not yield", "released by force"] {
        assert_eq!(log::count(&["/blocked-list/", "paths=20", event]), 1, "{event}");
    }
    assert_eq!(log::count(&["/blocked-list/"]), 3);
    assert_eq!(log::lines_with(&["/blocked-list/", "transaction"]), [""; 0]);

    let _guard = locks.all(paths("/closed-list")).acquire().await?;
    locks.close().await;
    assert_eq!(log::count(&["/closed-list/", "a `Guard` was kept"]), 1);
    assert_eq!(log::count(&["/closed-list/"]), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_logs_each_event_once_for_all_locks_that_it_keeps() -> Outcome {
    log::start();
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    let locks = Locks::builder("memory:").pool(pool).default_timeout(None).await?;

    let body = async |tx: &mut SqliteConnection| {
        for path in paths("/keeper/inner") {
            locks.mutex(path).until_commit(&mut *tx).await?;
        }
        let closing = locks.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        std::thread::spawn(move || runtime.block_on(closing.close())).join().expect("no panic");
        Ok::<_, Error>(())
    };
    let result = Box::pin(locks.mutex("/keeper/outer").transaction(body)).await;
    assert!(matches!(result, Err(Error::Lost { .. })), "{result:?}");

    assert_eq!(log::count(&["/keeper/", "does not yield"]), 1);
    assert_eq!(log::count(&["/keeper/", "released by force"]), 1);
    assert_eq!(log::lines_with(&["/keeper/", "its body has stopped"]), [""; 0]);
    Ok(())
}

#[cfg(feature = "_all-tests")]
#[tokio::test]
async fn a_list_whose_nodes_are_deleted_warns_once() -> Outcome {
    use zklock_fixtures::{empty, until, with_long_limits};

    log::start();
    let chroot = empty::chroot().await?;
    let locks = with_long_limits(&chroot.url()).await?;
    let paths = ["/broken-list/a", "/broken-list/b", "/broken-list/c"];
    let _guard = locks.all(paths).acquire().await?;

    for path in paths {
        assert!(locks.admin().break_lock(&locks.admin().show(path).await?.holders[0]).await?);
    }
    until("the loss of all paths", async || locks.snapshot().held.is_empty()).await?;
    assert_eq!(log::count(&["/broken-list/", "deleted the node"]), 1);
    Ok(())
}
