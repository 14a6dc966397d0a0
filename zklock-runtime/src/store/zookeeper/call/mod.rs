//! One call of `acquire`, from its start to its reply.
//!
//! Most calls need no task. [`start`] queues the create request on the caller's thread. The reply
//! either grants the lock or parks the call in a queue, where the releasing holder later grants it
//! through its [`claim`]. If there is more to do, a [`notifier`] or a timer gives the call a
//! [`task`] on the I/O thread, which makes one [`attempt`] per session.
//!
//! A call gets exactly one [`reply`], by its deadline (G13). Dropping the caller's future withdraws
//! the call and deletes its node (G8).

pub(super) mod attempt;
pub(super) mod claim;
pub(super) mod common;
pub(super) mod notifier;
pub(super) mod progress;
pub(super) mod reply;
pub(super) mod start;
pub(super) mod task;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::oneshot;
use uuid::Uuid;

use self::{
    claim::{Claim, Claimant},
    common::Common,
    notifier::Notifier,
    progress::Progress,
    reply::{Reply, ReplySlot},
};
use super::{
    mutex::{fair::queue, unfair::local_queue},
    nodes::node::Node,
    session::Session,
};
use crate::{
    background::{clock::Tick, timers::Sleep},
    store::Request,
};

/// The state of one call of `acquire`. While the call waits, the lock's in-memory queue owns this
/// value. `start` runs the first steps, and a [`task`] continues if more work is needed.
pub(crate) struct Call {
    pub(crate) common: Arc<Common>,
    pub(crate) request: Request,
    pub(crate) reply: ReplySlot,
    pub(crate) started: Tick,
    pub(crate) progress: Progress,
    idle: Mutex<Idle>,
}

/// The timer and the queue position of a call that is waiting without a task of its own.
#[derive(Default)]
pub(crate) struct Idle {
    pub(crate) timer: Option<Sleep>,
    pub(crate) parked: Option<(Arc<Session>, Parked)>,
    /// The caller has dropped its future or has received the reply.
    pub(crate) is_left: bool,
}

/// The queue handle of a call that waits without a task. Dropping it withdraws the call.
pub(crate) enum Parked {
    Fair(FairWaiter),
    /// A handle in this process's queue for an unfair lock.
    Unfair(local_queue::LocalHandle),
}

/// A call's position in the queue of a fair lock. Dropping it removes the call from the queue,
/// unless the lock was granted.
pub(crate) struct FairWaiter {
    pub(crate) handle: queue::QueueHandle<Claimant>,
    pub(crate) node: Arc<Node>,
    pub(crate) sequence: i32,
    pub(crate) since: Tick,
}

/// How long a call with no wait time still waits for the server's first reply.
pub(crate) const ONE_TRY: Duration = Duration::from_secs(1);

impl Call {
    pub(crate) fn new(common: Arc<Common>, request: Request) -> (Arc<Self>, oneshot::Receiver<Reply>) {
        let (reply, answer) = ReplySlot::new();
        let (started, progress) = (Tick::now(), Progress::start());
        let call = Self { common, request, reply, started, progress, idle: Mutex::default() };
        (Arc::new(call), answer)
    }

    /// Returns the deadline for the reply. A call with no wait time still gets [`ONE_TRY`] for a
    /// single attempt.
    pub(crate) fn until(&self) -> Tick {
        if self.request.wait_until > self.started { self.request.wait_until } else { self.started + ONE_TRY }
    }

    /// Returns whether the call's wait time is over, so that it must not wait for other holders.
    pub(crate) fn tries_once(&self) -> bool {
        self.request.wait_until <= Tick::now()
    }

    /// Creates the value through which any thread can grant the lock to this call. `uuid` becomes
    /// the unique id of the grant.
    pub(crate) fn claim(self: &Arc<Self>, uuid: Uuid) -> Claim {
        Claim { call: self.clone(), attempt: uuid }
    }

    /// Takes the call's queue handle, if the call is waiting without a task. The call's timer keeps
    /// running, because the handle may be put back.
    pub(crate) fn unpark(&self) -> Option<(Arc<Session>, Parked)> {
        self.idle().parked.take()
    }

    /// Acts as if the caller had dropped its future.
    #[cfg(test)]
    pub(crate) fn drop_caller(self: &Arc<Self>) {
        drop(Caller(self.clone()));
    }

    #[cfg(test)]
    pub(crate) fn waits_without_a_task(&self) -> bool {
        self.idle().parked.is_some()
    }

    pub(crate) fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Parked {
    /// Returns the notifier that fires when the waiter's status may have changed, other than by a
    /// grant.
    pub(crate) fn notifier(&self) -> Arc<Notifier<Call>> {
        match self {
            Self::Fair(parked) => parked.handle.notifier(),
            Self::Unfair(handle) => handle.notifier(),
        }
    }
}

/// The caller's side of a call. Dropping it cancels the call.
pub(crate) struct Caller(pub(crate) Arc<Call>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.reply.close();
        let left = {
            let mut idle = self.0.idle();
            idle.is_left = true;
            (idle.timer.take(), idle.parked.take())
        };
        drop(left);
    }
}
