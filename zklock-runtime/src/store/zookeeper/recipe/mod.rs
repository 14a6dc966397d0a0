//! Read-write locks, permits and locks with a TTL, by one plain recipe: create, list, decide, watch, delete.
//!
//! A contender is a [`pair`] of nodes in the directory of its path, and waits for its [`turn`] in the [`line`](mod@line) that a
//! [`listing`] shows. Its nodes end with the session ([`ephemeral`]) or outlive it ([`ttl`]). Nothing is batched or handed over
//! in memory.

mod ephemeral;
pub(super) mod line;
mod listing;
mod pair;
pub(super) mod permits;
mod probe;
mod refusal;
pub(super) mod state;
pub(super) mod ttl;
mod turn;
mod uncancelled;

use std::sync::Arc;

use super::{answer::Setback, attempt::Attempt, progress::Stage};
use crate::{hold::Hold, kind::Kind};

/// Queues until the lock is granted, and hands the hold to the caller. Dropping the future withdraws.
pub(super) async fn acquire(attempt: &Attempt<'_>) -> Result<(), Setback> {
    let call = attempt.call;
    let hold: Arc<Hold> = loop {
        attempt.is(Stage::Asking);
        let granted = match call.request.options.kind {
            Kind::Ttl(millis) => ttl::contend(attempt, millis).await?,
            _ => ephemeral::contend(attempt).await?,
        };
        // Without a grant the nodes were deleted while they waited: queue again.
        if let Some(hold) = granted {
            break hold;
        }
    };
    if let Some(answer) = call.outlet.take() {
        call.request.granted(&hold);
        let _ = answer.send(Ok(hold));
    }
    Ok(())
}
