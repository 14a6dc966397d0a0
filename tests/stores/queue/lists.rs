//! A list tries its later paths in groups, and still keeps to its `wait`.
//!
//! These tests use MariaDB, because the proxy can recognize a path in the text of its statements.

use std::time::Duration;

use zklock::{Error, Locks};
use zklock_fixtures::{Outcome, soon, until, with_long_limits};
use zklock_testkit::Proxy;

use super::store::Store;

const PATHS: [&str; 4] = ["/item-a", "/item-b", "/item-c", "/item-d"];

/// Matches the statement that requests `/item-b`, whose bytes appear in hexadecimal.
const SECOND_PATH: &str = "2f6974656d2d62";
const THIRD_PATH: &str = "2f6974656d2d63";
/// Matches a statement with any path of these tests.
const ANY_PATH: &str = "2f6974656d2d";

#[tokio::test]
async fn a_list_of_free_paths_shares_its_requests() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    let paths = Vec::from_iter((0..300).map(|number| format!("/item-{number}")));

    let requests = proxy.count(ANY_PATH);
    let guard = locks.all(&paths).acquire().await?;
    assert_eq!(guard.tokens().count(), paths.len());
    assert!((1..150).contains(&requests.seen()), "{} requests", requests.seen());
    Ok(())
}

#[tokio::test]
async fn a_list_outlasts_a_stall_that_is_too_long_for_a_try() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    let stall = proxy.hold_request(SECOND_PATH, 1);
    let list = tokio::spawn(locks.all(PATHS).acquire());
    stall.fired().await?;

    // This try starts after those of the list, so it also fails after them.
    let unanswered = locks.mutex("/other").try_acquire().await;
    assert!(matches!(unanswered, Err(Error::Unavailable { .. })), "{unanswered:?}");
    stall.release();

    let guard = soon("the list", list).await??;
    assert!(guard.tokens().map(|(path, _)| path.as_str()).eq(PATHS));
    Ok(())
}

/// A try would go on waiting for its reply, and then report `Unavailable`.
#[tokio::test]
async fn g13_the_wait_of_a_list_ends_its_unanswered_tries() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    let stall = proxy.hold_request(SECOND_PATH, 1);

    let refusal = async {
        loop {
            match locks.all(PATHS).wait(Duration::from_millis(300)).acquire().await {
                // On a slow machine, the wait can end before the call has reached its second path.
                Err(_) if !stall.has_fired() => {}
                result => return result,
            }
        }
    };
    let refusal = soon("the end of the wait", refusal).await;
    assert!(matches!(&refusal, Err(Error::Busy { path, .. }) if path.as_str() == PATHS[1]), "{refusal:?}");
    assert!(locks.snapshot().held.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_list_that_cannot_wait_requests_no_path_after_a_busy_one() -> Outcome {
    let (store, proxy, locks) = behind_proxy().await?;
    let others = with_long_limits(&store.url).await?;
    let _held = others.mutex(PATHS[1]).acquire().await?;

    let (second, third) = (proxy.count(SECOND_PATH), proxy.count(THIRD_PATH));
    // On a slow machine, a try can time out before the call has reached its second path.
    until("a request for the second path", async || {
        assert!(!matches!(locks.all(PATHS).try_acquire().await, Ok(Some(_))));
        second.seen() > 0
    })
    .await?;
    assert_eq!(third.seen(), 0);
    Ok(())
}

async fn behind_proxy() -> Outcome<(Store, Proxy, Locks)> {
    let store = Store::mariadb().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = with_long_limits(&proxy.url(&store.url)).await?;
    Ok((store, proxy, locks))
}
