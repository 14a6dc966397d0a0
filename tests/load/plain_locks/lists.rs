//! A long list tries its paths in groups, which share their requests.
//!
//! These tests use MariaDB, because the proxy can recognize a path in the text of its statements.

use std::{future::poll_fn, pin::pin, time::Duration};

use futures_util::{FutureExt as _, future::try_join_all};
use zklock::Error;
use zklock_fixtures::{
    Outcome,
    lists::{behind_proxy, paths},
    until,
};

/// The bytes of `/item-`, in hexadecimal as a statement has them.
const ANY_PATH: &str = "2f6974656d2d";

#[tokio::test]
async fn a_list_of_free_paths_shares_its_requests() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    let requests = proxy.count(ANY_PATH);
    let guard = locks.all(paths(300)).acquire().await?;

    assert_eq!(guard.tokens().count(), 300);
    assert!((1..150).contains(&requests.seen()), "{} requests", requests.seen());
    Ok(())
}

#[tokio::test]
async fn a_list_with_a_short_wait_shares_its_requests() -> Outcome {
    let (_store, proxy, locks) = behind_proxy().await?;
    for wait in [Duration::from_secs(3), Duration::ZERO] {
        let acquire = async || {
            let requests = proxy.count(ANY_PATH);
            locks.all(paths(100)).wait(wait).acquire().await?.release().await?;
            Ok::<_, Error>(requests.seen())
        };
        // On a slow machine, the wait can end before the list is complete.
        until("a list with few requests", async || acquire().await.is_ok_and(|requests| requests < 50))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn lists_share_a_limit_on_their_tries() -> Outcome {
    const LISTS: usize = 20;
    /// Each list may have one request of its own.
    const LIMIT: usize = 128 + LISTS;

    let (_store, _proxy, locks) = behind_proxy().await?;
    let list = |number| locks.all((0..130).map(move |item| format!("/{number}/{item}"))).acquire();
    let mut lists = pin!(try_join_all((0..LISTS).map(list)));

    let counted = poll_fn(|context| {
        let progress = lists.as_mut().poll(context);
        let requests = locks.snapshot().waiting.len();
        assert!(requests <= LIMIT, "{requests} requests");
        progress
    });
    Ok(counted.await.map(drop)?)
}

#[tokio::test]
async fn a_try_overtakes_the_requests_of_any_number_of_lists() -> Outcome {
    /// The bytes of `/try`.
    const TRY: &str = "2f747279";
    /// The bytes of `/item-600`, which is two batches away from both ends of the backlog.
    const MIDDLE: &str = "2f6974656d2d363030";

    let (_store, proxy, locks) = behind_proxy().await?;
    let tried = proxy.count(TRY);
    let middle = proxy.hold_request(MIDDLE, 1);
    let stall = proxy.hold_request(ANY_PATH, 1);
    let list = |path: String| locks.all([format!("{path}/next"), path]).acquire();
    let mut lists: Vec<_> = paths(1000).into_iter().map(list).map(Box::pin).collect();
    assert!(lists.iter_mut().all(|list| list.now_or_never().is_none()));

    let mut attempt = pin!(locks.mutex("/try").try_acquire());
    assert!(attempt.as_mut().now_or_never().is_none());
    stall.release();

    middle.fired().await?;
    assert!(tried.seen() > 0);
    Ok(())
}
