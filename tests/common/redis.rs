//! Connections to Redis, and the checks of their errors.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::time::Duration;

use zklock::{Locks, LocksBuilder};
use zklock_fixtures::{Outcome, SOON};

/// The deadline for a failover. A sentinel that was starved of CPU time pauses for 30 seconds, and
/// an election may have to be repeated.
pub(crate) const FAILOVER: Duration = Duration::from_mins(2);

/// Returns a builder for tests that sit through the waiting period after a failover.
pub(crate) fn at(url: &str) -> LocksBuilder {
    let builder = Locks::builder(url).session_timeout(Duration::from_secs(4)).connect_timeout(SOON);
    builder.default_timeout(None).default_wait(FAILOVER)
}

/// Returns a builder whose session timeout is so long that no stall of the machine ends a lease, or
/// makes a server count as silent. The store must be backdated.
pub(crate) fn patient(url: &str) -> LocksBuilder {
    at(url).session_timeout(Duration::from_mins(10))
}

/// Takes and releases a lock in a backdated store.
pub(crate) async fn lock_once(url: &str) -> Outcome {
    let locks = patient(url).await?;
    locks.mutex("/job").acquire().await?.release().await?;
    locks.close().await;
    Ok(())
}

/// Checks that connecting to `url` and listing its locks both fail as [`check_error`] describes.
pub(crate) async fn expect_error(url: &str, kind: &str, cause: &str) -> Outcome {
    check_error(url, patient(url).admin()?.list("/", None, 1).await.map(drop), kind, cause)?;
    check_error(url, patient(url).await.map(drop), kind, cause)
}

/// Checks that `result` is an error of this `kind`, with a message that names `cause` but no
/// password. All passwords in these tests contain `secret`.
pub(crate) fn check_error(url: &str, result: Result<(), zklock::Error>, kind: &str, cause: &str) -> Outcome {
    let error = result.err().ok_or_else(|| format!("{url} was accepted"))?;
    let text = format!("{error} {error:?}");
    assert_eq!(error.kind(), kind, "{url}: {text}");
    assert_eq!(error.is_retryable(), kind == "unavailable", "{url}: {text}");
    assert!(error.to_string().contains(cause) && !text.contains("secret"), "{url}: {text}");
    Ok(())
}
