use std::{future::Future, time::Duration};

use zklock::Locks;

use crate::Outcome;

/// The usual deadline for a wait in a test. Only a broken test should ever reach it.
pub const SOON: Duration = Duration::from_secs(30);

/// A longer deadline, for an event that normally takes a few seconds.
pub const PATIENCE: Duration = Duration::from_mins(1);

/// Awaits `future`, and panics if it takes longer than [`SOON`].
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    let Ok(output) = tokio::time::timeout(SOON, future).await else {
        panic!("waited {SOON:?} in vain for: {what}");
    };
    output
}

/// Polls `condition` until it is true, and fails after [`SOON`].
pub async fn until(what: &str, condition: impl AsyncFnMut() -> bool) -> Outcome {
    Ok(zklock_testkit::wait_until(SOON, what, condition).await?)
}

/// Waits until the queue of `path` has this many contenders, the holder included.
pub async fn queued(locks: &Locks, path: &str, contenders: usize) -> Outcome {
    let mut last = String::new();
    let there = async || {
        let queue = locks.inspect(path).await;
        last = format!("{queue:#?}");
        queue.is_ok_and(|queue| queue.len() == contenders)
    };
    let found = until(&format!("{contenders} contenders on {path}"), there).await;
    found.map_err(|error| format!("{error}; the queue was {last}").into())
}
