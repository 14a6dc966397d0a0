//! Keeps a call from entering a transaction lock beside the guard from which its transaction got that lock (G1).
//!
//! Inside `Guard::run`, an `until_commit` call re-enters the guard's lock, and the PostgreSQL transaction takes that
//! grant over. The transaction's later calls skip the queue, because its advisory lock excludes all new holders.
//! It does not exclude the guard, which may still be in use. This module remembers such grants, so that a call
//! outside `Guard::run` can wait for the guard instead.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use uuid::Uuid;

use crate::{
    background::clock::Tick,
    call::{
        acquire::{LockRequest, wait_elsewhere},
        chain,
    },
    error::Error,
    hold::Hold,
    path::LockPath,
    sync::{Mutex, race},
};

/// The re-entered grants that transactions have taken over. The map is process-wide, because the application's
/// transaction has no field for them, and the calls of different `Locks` can share that transaction.
static GRANTS: Mutex<Grants> = Mutex::new(Grants { by_attempt: BTreeMap::new(), prune_at: 0 });

struct Grants {
    by_attempt: BTreeMap<(Uuid, LockPath), Weak<Hold>>,
    /// When the map reaches this size, the grants that have been dropped are removed.
    prune_at: usize,
}

/// Remembers the parts of `hold` that have re-entered the lock of another holder.
pub(super) fn remember(hold: &Arc<Hold>) {
    for part in hold.parts().iter().filter(|part| part.is_nested()) {
        let mut grants = GRANTS.lock();
        if grants.by_attempt.len() >= grants.prune_at {
            grants.by_attempt.retain(|_, grant| grant.strong_count() > 0);
            grants.prune_at = 64.max(2 * grants.by_attempt.len());
        }
        grants.by_attempt.insert((part.attempt(), part.path().clone()), Arc::downgrade(part.grant()));
    }
}

/// Waits until no other holder uses the grant `attempt` of `path`, unless the running call is inside that holder.
/// Fails with `Error::Busy` at the time `until`.
pub(super) async fn wait_for_holder(
    request: &LockRequest,
    path: &LockPath,
    attempt: Uuid,
    asked: Tick,
    until: Tick,
) -> Result<(), Error> {
    let grant = GRANTS.lock().by_attempt.get(&(attempt, path.clone())).and_then(Weak::upgrade);
    let Some(grant) = grant.filter(|grant| grant.has_user() && !is_inside(grant)) else { return Ok(()) };

    let locks = &request.locks;
    if request.options.wait != Some(Duration::ZERO) {
        let request = LockRequest { paths: path.clone().into(), ..request.clone() };
        let unused_in_time = race(grant.unused(), locks.background().sleep_until(until));
        wait_elsewhere(&request, asked, unused_in_time).await?;
    }

    if !grant.has_user() {
        return Ok(());
    }
    let holder = "a `Guard` or a call in this process; a call under that guard must be inside `Guard::run`";
    Err(Error::busy(path.clone(), locks.clock().elapsed(asked), Some(holder.to_owned())))
}

/// Returns whether an enclosing call holds `grant`. A call that has entered the transaction lock has a `Hold` of its
/// own, so this compares the grant's id.
fn is_inside(grant: &Hold) -> bool {
    let mut is_inside = false;
    if let Some(frame) = chain::current() {
        frame.each_hold(|hold| is_inside |= hold.attempt() == grant.attempt() && hold.path() == grant.path());
    }
    is_inside
}
