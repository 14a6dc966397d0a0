//! A long list reports an outage within its `wait`, although it tries its paths in groups.
//!
//! These tests use MariaDB, because the proxy can recognize a path in the text of its statements.

use std::time::Duration;

use zklock::Error;
use zklock_fixtures::{
    Outcome,
    lists::{behind_proxy, paths},
    soon, until,
};
use zklock_testkit::Direction;

/// The bytes of `/item-001`, with which the first group starts.
const FIRST_OF_GROUP: &str = "2f6974656d2d303031";

#[tokio::test]
async fn a_list_outlasts_a_stall_that_is_too_long_for_a_try() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    let stall = proxy.hold_request(FIRST_OF_GROUP, 1);
    let list = tokio::spawn(locks.all(paths(20)).acquire());
    stall.fired().await?;

    // This try starts after those of the list, so it also fails after them.
    let unanswered = locks.mutex("/other").try_acquire().await;
    assert!(matches!(unanswered, Err(Error::Unavailable { .. })), "{unanswered:?}");
    stall.release();

    let guard = soon("the list", list).await??;
    assert!(guard.tokens().map(|(path, _)| path.as_str()).eq(&paths(20)));
    Ok(())
}

#[tokio::test]
async fn a_stall_in_a_group_is_reported_as_an_outage() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    let _stall = proxy.hold_request(FIRST_OF_GROUP, 1);

    let list = locks.all(paths(20)).wait(Duration::from_secs(5)).acquire();
    let refusal = soon("the end of the wait", list).await;
    assert!(matches!(refusal, Err(Error::Unavailable { .. })), "{refusal:?}");
    assert!(locks.snapshot().held.is_empty());
    Ok(())
}

/// The request that follows the group has less than a second, which is too short to recognize an outage.
#[tokio::test]
async fn a_stall_shortly_before_the_end_of_the_wait_is_reported_as_an_outage() -> Outcome {
    // On a slow machine, the group can start too late to time out.
    for _ in 0..10 {
        let (_store, proxy, locks) = behind_proxy().await?;
        let _stall = proxy.hold_request(FIRST_OF_GROUP, 1);
        let list = locks.all(paths(20)).wait(Duration::from_millis(1900)).acquire();
        if let Err(Error::Unavailable { .. }) = soon("the end of the wait", list).await {
            return Ok(());
        }
    }
    Err("no attempt has reported the outage".into())
}

/// One request for each path would take 5 minutes, and the groups take 2.7 s.
#[tokio::test]
async fn g13_a_list_ends_with_its_wait_although_its_paths_are_free() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    proxy.delay(Duration::from_millis(300), Direction::ToClient);

    let refusal =
        soon("the end of the wait", locks.all(paths(1000)).wait(Duration::from_secs(1)).acquire()).await;
    assert!(matches!(refusal, Err(Error::Busy { .. } | Error::Unavailable { .. })), "{refusal:?}");
    until("the removals", async || locks.snapshot().deletes.pending == 0).await?;

    // No server has said that a path is taken.
    let refusal = soon("the end of the try", locks.all(paths(1000)).try_acquire()).await;
    assert!(matches!(refusal, Err(Error::Unavailable { .. })), "{refusal:?}");
    assert!(locks.snapshot().held.is_empty());
    Ok(())
}
