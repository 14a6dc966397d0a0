//! Tests of Redis behind Sentinel, as a Cluster, with TLS, with a prefix and on a Unix socket.

#[path = "../support/mod.rs"]
mod support;

mod addresses;
mod cluster;
mod load;
mod sentinel;

use std::{
    io,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use zklock::{Locks, LocksBuilder};

use crate::support::{Outcome, SOON};

/// The deadline for a failover. A sentinel that was starved of CPU time pauses for 30 seconds, and
/// an election may have to be repeated.
const FAILOVER: Duration = Duration::from_mins(2);

fn at(url: &str) -> LocksBuilder {
    let builder = Locks::builder(url).session_timeout(Duration::from_secs(4)).connect_timeout(SOON);
    builder.default_timeout(None).default_wait(FAILOVER)
}

async fn lock_once(url: &str) -> Outcome {
    let locks = at(url).await?;
    locks.mutex("/job").acquire().await?.release().await?;
    locks.close().await;
    Ok(())
}

/// Checks that connecting to `url` and listing its locks both fail with the error `kind`, and with
/// a message that names `cause` but no password. All passwords in these tests contain `secret`.
async fn expect_error(url: &str, kind: &str, cause: &str) -> Outcome {
    expect_error_with(at, url, kind, cause).await
}

/// Like `expect_error`, with the settings of `builder`.
async fn expect_error_with(builder: fn(&str) -> LocksBuilder, url: &str, kind: &str, cause: &str) -> Outcome {
    let listed = builder(url).admin()?.list("/", None, 1).await.map(drop);
    for result in [builder(url).await.map(drop), listed] {
        let error = result.err().ok_or_else(|| format!("{url} was accepted"))?;
        let text = format!("{error} {error:?}");
        assert!(error.kind() == kind && error.to_string().contains(cause), "{url}: {text}");
        assert!(!text.contains("secret"), "{text}");
        let is_outage = kind == "unavailable" && !text.contains("certificate");
        assert_eq!(error.is_retryable(), is_outage, "{url}: {text}");
    }
    Ok(())
}

static LOG: Mutex<String> = Mutex::new(String::new());

/// Collects the warnings of all threads.
struct Log;

impl Log {
    fn install() {
        tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(|| Self).init();
    }

    fn count(text: &str) -> usize {
        LOG.lock().unwrap_or_else(PoisonError::into_inner).matches(text).count()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap_or_else(PoisonError::into_inner).push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
