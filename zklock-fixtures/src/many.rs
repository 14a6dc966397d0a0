use zklock::{Guard, Locks};

use crate::{Outcome, soon};

/// Locks the paths `/0` to `/{count - 1}` without a hold limit. The calls run concurrently, so that
/// the store can send them in few batches.
pub async fn hold_many(locks: &Locks, count: usize) -> Outcome<Vec<Guard>> {
    let mut calls = Vec::new();
    for number in 0..count {
        calls.push(tokio::spawn(locks.mutex(format!("/{number}")).timeout(None).wait(None).acquire()));
    }
    let mut guards = Vec::new();
    for call in calls {
        guards.push(soon("one of many locks", call).await??);
    }
    Ok(guards)
}
