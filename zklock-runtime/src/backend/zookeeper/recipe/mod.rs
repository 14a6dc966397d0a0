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
pub(super) mod ttl;
mod turn;

use std::sync::Arc;

use tokio::sync::{oneshot, watch};
use zookeeper_client as zk;

use self::listing::Listings;
use super::{
    answer::{Setback, refused},
    attempt::Attempt,
    progress::Stage,
    session::Session,
};
use crate::{error::Error, hold::Hold, kind::Kind, path::LockPath};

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

/// What the recipe keeps across sessions.
#[derive(Default)]
pub(super) struct Recipe {
    listings: Listings,
    /// Has a receiver for each contender whose nodes are being deleted.
    deletes: watch::Sender<()>,
    /// Has a receiver for each contender whose nodes would outlive the session.
    persistent: watch::Sender<()>,
}

impl Recipe {
    pub(super) fn pending_deletes(&self) -> usize {
        self.deletes.receiver_count()
    }

    pub(super) fn has_persistent_nodes(&self) -> bool {
        !self.persistent.is_closed()
    }

    /// Resolves when all nodes with a TTL are deleted or detached.
    pub(super) async fn settled(&self) {
        self.persistent.closed().await;
    }
}

/// Runs `write` to its end even if the caller leaves. Its result is then dropped, which deletes any new nodes.
async fn uncancelled<T: Send + 'static>(
    session: &Session,
    write: impl Future<Output = Result<T, Setback>> + Send + 'static,
) -> Result<T, Setback> {
    let (answer, answered) = oneshot::channel();
    session.tasks.spawn(async move { drop(answer.send(write.await)) });
    answered.await.map_err(|_| Error::Closed)?
}

/// The error for a refused request in the directory of `path`.
fn refusal(session: &Session, path: &LockPath, right: &str, error: zk::Error) -> Setback {
    refused(Some(path), right, &format!("{}{path}", session.config.address.chroot()), error).into()
}
