//! Tests of Redis behind Sentinel, as a Cluster, with TLS, with a prefix and on a Unix socket.

#[path = "../support/mod.rs"]
mod support;

mod addresses;
mod cluster;
mod load;
mod sentinel;

use std::time::Duration;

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
    let listed = at(url).admin()?.list("/", None, 1).await.map(drop);
    for result in [at(url).await.map(drop), listed] {
        let error = result.err().ok_or_else(|| format!("{url} was accepted"))?;
        let text = format!("{error} {error:?}");
        assert!(error.kind() == kind && error.to_string().contains(cause), "{url}: {text}");
        assert!(!text.contains("secret"), "{text}");
    }
    Ok(())
}
