//! zklock on servers that require TLS and a password.

#![allow(clippy::unwrap_used, reason = "the helpers of a test should fail where the problem occurs")]

#[cfg(feature = "mysql")]
mod mysql;
mod postgres;
mod zookeeper;

use std::{
    io,
    sync::{Mutex, Once},
    time::Duration,
};

use zklock::{Error, Locks, LocksBuilder};
use zklock_testkit::SECURED_PASSWORD;

/// How long a test waits for an event before it fails.
const DEADLINE: Duration = Duration::from_mins(2);

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Log;

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a builder with generous time limits. From now on, the events of all crates are logged.
fn builder(url: &str) -> LocksBuilder {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        tracing_subscriber::fmt().with_max_level(tracing::Level::TRACE).with_writer(|| Log).init();
    });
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
    let listing = builder(url).admin().unwrap().list("/", None, 1).await.unwrap_err();
    for error in [&connecting, &listing] {
        assert!(error.to_string().contains(cause) && !error.is_retryable(), "{url}: {error:?}");
        let shown = format!("{error} {error:?} {:?}", builder(url));
        assert!(!shown.contains(SECURED_PASSWORD), "{shown}");
    }
    assert!(!String::from_utf8_lossy(&LOG.lock().unwrap()).contains(SECURED_PASSWORD));
    connecting
}

/// Returns `url` without its options `names`. The first option must stay.
fn without(url: &str, names: &[&str]) -> String {
    url.split('&')
        .filter(|part| !names.iter().any(|name| part.starts_with(name)))
        .collect::<Vec<_>>()
        .join("&")
}
