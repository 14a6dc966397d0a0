//! One call of `acquire`, from its start to its reply.
//!
//! Each call runs as a [`task`] on the I/O thread, which makes one [`attempt`] per session. While
//! the call waits in a queue, the queue holds its [`claim`]. A releasing holder of the same session
//! uses the claim to grant the lock directly, without waiting for the task to run.
//!
//! A call gets exactly one [`reply`], by its deadline (G13). Dropping the caller's future wakes the
//! task, which withdraws the call and deletes its node (G8).

pub(super) mod attempt;
pub(super) mod claim;
pub(super) mod common;
pub(super) mod reply;
pub(super) mod task;

use std::{mem::DropGuard, sync::Arc, time::Duration};

use tokio::sync::oneshot;
use uuid::Uuid;

use self::{
    attempt::Awaiting,
    claim::PendingGrant,
    common::Common,
    reply::{Reply, ReplySlot},
};
use crate::{
    background::clock::Tick,
    error::Error,
    hold::Hold,
    store::{Approach, Request},
    sync::Mutex,
};

/// The state of one call of `acquire`, which the caller, the call's [`task`] and the lock's
/// in-memory queue share.
pub(crate) struct Call {
    pub(crate) common: Arc<Common>,
    pub(crate) request: Request,
    pub(crate) reply: ReplySlot,
    /// Set if the caller wants to know when it is next in the queue of a fair lock.
    pub(crate) approach: Option<Approach>,
    pub(crate) started: Tick,
    /// What the call is waiting for, and since when, so that a timeout can report the right error.
    pub(crate) stage: Mutex<(Awaiting, Tick)>,
}

/// How long a call with no wait time still waits for the server's first reply.
pub(crate) const ONE_TRY: Duration = Duration::from_secs(1);

impl Call {
    /// Acquires the lock. Dropping the future withdraws the call.
    pub(crate) async fn acquire(common: Arc<Common>, request: Request, approach: Option<Approach>) -> Reply {
        let (call, answer) = Self::new(common, request, approach);
        call.spawn_task();
        // The guard marks the call as cancelled, so that the batcher skips its create request if that is unsent.
        let _caller = DropGuard::new(call, |call| call.reply.close());
        // The sender is dropped without a reply only if the background threads have stopped.
        answer.await.unwrap_or(Err(Error::closed()))
    }

    pub(crate) fn new(
        common: Arc<Common>,
        request: Request,
        approach: Option<Approach>,
    ) -> (Arc<Self>, oneshot::Receiver<Reply>) {
        let (reply, answer) = ReplySlot::new();
        let started = Tick::now();
        let stage = Mutex::new((Awaiting::Asking, started));
        let call = Self { common, request, reply, approach, started, stage };
        (Arc::new(call), answer)
    }

    /// Returns the deadline for the reply. A call with no wait time still gets [`ONE_TRY`] for a
    /// single attempt.
    pub(crate) fn until(&self) -> Tick {
        if self.request.wait_until > self.started { self.request.wait_until } else { self.started + ONE_TRY }
    }

    /// Returns whether the call's wait time is over, so that it must not wait for other holders.
    pub(crate) fn is_try(&self) -> bool {
        self.request.wait_until <= Tick::now()
    }

    /// Sends a granted lock to the caller. If the caller has gone, the lock is dropped, which releases it.
    pub(crate) fn deliver(&self, hold: Arc<Hold>) {
        if let Some(sender) = self.reply.take() {
            self.request.granted(&hold);
            let _ = sender.send(Ok(hold));
        }
    }

    /// Creates the value through which any thread can grant the lock to this call. `uuid` becomes
    /// the unique id of the grant.
    pub(crate) fn claim(self: &Arc<Self>, uuid: Uuid) -> PendingGrant {
        PendingGrant { call: self.clone(), attempt: uuid }
    }
}
