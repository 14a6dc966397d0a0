//! zklock on servers that require TLS and a password.
//!
//! These tests have a process of their own, because they search the most detailed log for passwords.

#![allow(clippy::unwrap_used, reason = "the helpers of a test should fail where the problem occurs")]

mod logins;
mod mysql;
mod postgres;
mod redis;
mod zookeeper;
mod zookeeper_rotation;

use std::time::{Duration, Instant};

use zklock::{Error, Locks, LocksBuilder};
use zklock_fixtures::log;
use zklock_testkit::SECURED_PASSWORD;

/// How long a test waits for an event before it fails.
const DEADLINE: Duration = Duration::from_mins(2);

/// Returns a builder with generous time limits. From now on, the events of all crates are logged.
fn builder(url: &str) -> LocksBuilder {
    log::start_at(tracing::Level::TRACE);
    Locks::builder(url)
        .connect_timeout(DEADLINE)
        .session_timeout(Duration::from_mins(1))
        .default_wait(DEADLINE)
        .default_timeout(None)
}

/// Checks that both a service and an operator get a permanent error for `url`, which contains
/// `cause`. If `connect` retried until its deadline, its error would be retryable. Returns the error
/// of `connect`.
async fn expect_mistake(url: &str, cause: &str) -> Error {
    let connecting = builder(url).await.unwrap_err();
    let admin = builder(url).admin().unwrap();
    let listing = despite_timeouts(async || admin.list("/", None, 1).await).await.unwrap_err();
    for error in [&connecting, &listing] {
        assert!(error.to_string().contains(cause) && !error.is_retryable(), "{url}: {error:?}");
        let shown = format!("{error} {error:?} {:?}", builder(url));
        assert!(!shown.contains(SECURED_PASSWORD), "{shown}");
    }
    assert_eq!(log::count(&[SECURED_PASSWORD]), 0);
    connecting
}

/// Repeats an admin request up to twice if it runs out of time. Such a request ignores
/// `connect_timeout`, and a server on a busy machine can exceed its fixed limits.
async fn despite_timeouts<T>(request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    /// The time limit of the probe that finds out why a connection has failed.
    const SHORTEST_LIMIT: Duration = Duration::from_secs(4);

    for _ in 0..2 {
        let started = Instant::now();
        match request().await {
            Err(error) if error.is_retryable() && started.elapsed() >= SHORTEST_LIMIT => {
                println!("repeating a request that timed out: {error}");
            }
            result => return result,
        }
    }
    request().await
}

/// Returns `url` without its options `names`. The first option must stay.
fn without(url: &str, names: &[&str]) -> String {
    url.split('&')
        .filter(|part| !names.iter().any(|name| part.starts_with(name)))
        .collect::<Vec<_>>()
        .join("&")
}
