//! Keeps `Error::Busy` from blaming a call that only waits for an open transaction.
//!
//! Such a call can have a grant, so the store names it as the holder. The call is then also queued in the path's
//! waiting room, a second lock that is empty unless a transaction blocks the path.

use std::time::Duration;

use crate::{background::clock::Tick, error::Error, handle::locks::Locks, path::room};

/// The `holder` of a path whose fence row is locked.
pub(crate) const OPEN_TRANSACTION: &str = "an open transaction";

/// The time limit for reading the room. The call's `wait` is already over.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Replaces the holder that the store has named in `error`, if an open transaction blocks the path.
pub(super) async fn correct_holder(locks: &Locks, error: Error) -> Error {
    let Error::Busy { path, waited, holder: Some(holder), outcome } = error else { return error };
    let paths = path.clone().into();
    let key = room::key(&paths);
    if locks.waiting_rooms().start_busy_check(Tick::now()) {
        tokio::select! {
            biased;
            entries = locks.store().inspect_front(&room::of(&paths)) => {
                let head = entries.ok().and_then(|entries| entries.into_iter().next());
                let head = head.filter(|head| !head.function.as_ref().is_some_and(|name| name.starts_with(room::NO_ROOM)));
                locks.waiting_rooms().on_head_read(key, head.map(|head| head.name), Tick::now());
            }
            () = locks.background().sleep_until(locks.clock().now() + READ_TIMEOUT) => {}
        }
    }
    let is_blocked = locks.waiting_rooms().has_waiters(key, Tick::now());
    Error::Busy {
        path,
        waited,
        holder: Some(if is_blocked { OPEN_TRANSACTION.to_owned() } else { holder }),
        outcome,
    }
}
