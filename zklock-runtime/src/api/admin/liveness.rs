//! Tells live holders from dead ones without writing to the store, for `zklock jobs` and `zklock show`.
//!
//! In a database and on Redis, the entry of a dead process stays until another process expires its session.
//! This host's clock selects the holders whose last heartbeat is older than their session timeout. Clocks can
//! disagree, so such a holder counts as dead only if a second read finds the same heartbeat.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, UNIX_EPOCH},
};

use crate::{
    error::Error,
    store::admin::{LastHeartbeat, LockEntry, LockStatus},
};

/// The longest pause between the two reads.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Returns the paths of those locks from `read` that have a live holder.
pub async fn paths_with_live_holders(
    read: impl AsyncFn() -> Result<Vec<LockStatus>, Error>,
) -> Result<HashSet<String>, Error> {
    let mut locks = read().await?;
    let holders = locks.iter().flat_map(|lock| &lock.holders);
    let overdue: HashMap<_, _> = holders
        .filter_map(|holder| Some((holder.owner.clone(), holder.heartbeat.filter(is_overdue)?)))
        .collect();

    if let Some(session_timeout) = overdue.values().map(|heartbeat| heartbeat.session_timeout).max() {
        // A live holder sends three heartbeats in a quarter of its session timeout.
        tokio::time::sleep((session_timeout / 4).min(LONGEST_PAUSE)).await;
        locks = read().await?;
    }

    let is_alive =
        |holder: &LockEntry| overdue.get(&holder.owner).is_none_or(|old| holder.heartbeat != Some(*old));
    Ok(locks.into_iter().filter(|lock| lock.holders.iter().any(is_alive)).map(|lock| lock.path).collect())
}

fn is_overdue(heartbeat: &LastHeartbeat) -> bool {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    now.saturating_sub(Duration::from_micros(heartbeat.number)) > heartbeat.session_timeout
}
