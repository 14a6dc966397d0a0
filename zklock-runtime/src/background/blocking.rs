//! Runs blocking work, such as a name lookup, on a thread of its own.
//!
//! Tokio's `spawn_blocking` panics if the process has reached its limit of threads. That would end the
//! task that reconnects, so these functions return an error instead.

use std::{io, thread};

use tokio::sync::oneshot;

/// Runs `work` and returns its result. Dropping the future does not stop the work.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    start(move || drop(sender.send(work())))?;
    result.await.map_err(|_| io::Error::other("a thread panicked while zklock was connecting"))
}

/// Starts `work` without waiting for it.
pub(crate) fn start(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let started = thread::Builder::new().name("zklock-connect".into()).spawn(work);
    started.map(drop).map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))
}
