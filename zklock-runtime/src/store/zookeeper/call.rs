use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::oneshot;
use uuid::Uuid;

use super::{
    bell::Bell,
    claim::{Claim, Claimant},
    home::Home,
    line, local,
    node::Node,
    outlet::{Answer, Outlet},
    progress::Progress,
    session::Session,
};
use crate::{
    background::{clock::Tick, timers::Sleep},
    store::Request,
};

/// One call of `acquire`.
///
/// Most need no task of their own: what is to be written is handed over on the caller's thread, the answer grants the
/// lock or finds the place in line, and whoever gives the lock back grants it to the next. A task on the thread that
/// speaks with the server takes over where more is to be done than to wait.
///
/// This is its state, which the queues keep. [`start`](super::start) and [`task`](super::task) drive it.
pub(super) struct Call {
    pub(super) home: Arc<Home>,
    pub(super) request: Request,
    pub(super) outlet: Outlet,
    pub(super) started: Tick,
    pub(super) progress: Progress,
    rest: Mutex<Rest>,
}

/// What is kept for a call that has no task.
#[derive(Default)]
pub(super) struct Rest {
    pub(super) timer: Option<Sleep>,
    pub(super) stand: Option<(Arc<Session>, Stand)>,
    /// The caller is gone, or has its answer.
    pub(super) is_left: bool,
}

/// Where a call stands. Dropping it withdraws.
pub(super) enum Stand {
    Fair(FairStand),
    /// Its place in the queue of this process.
    Plain(local::Place),
}

/// The place of a contender in its line. Dropping it withdraws, if it has not been granted.
pub(super) struct FairStand {
    pub(super) place: line::Place<Claimant>,
    pub(super) node: Arc<Node>,
    pub(super) sequence: i32,
    pub(super) since: Tick,
}

/// For how long a first answer is waited for when waiting was not asked for.
pub(super) const ONE_TRY: Duration = Duration::from_secs(1);

impl Call {
    pub(super) fn new(home: Arc<Home>, request: Request) -> (Arc<Self>, oneshot::Receiver<Answer>) {
        let (outlet, answer) = Outlet::new();
        let (started, progress) = (Tick::now(), Progress::start());
        let call = Self { home, request, outlet, started, progress, rest: Mutex::default() };
        (Arc::new(call), answer)
    }

    /// By when there must be an answer. One try is made even if there is no time to wait; it gets the time for an answer.
    pub(super) fn until(&self) -> Tick {
        if self.request.wait_until > self.started { self.request.wait_until } else { self.started + ONE_TRY }
    }

    /// There is no time, or none left, to wait for others.
    pub(super) fn tries_once(&self) -> bool {
        self.request.wait_until <= Tick::now()
    }

    /// What it takes to grant, to the node of the attempt `uuid`.
    pub(super) fn claim(self: &Arc<Self>, uuid: Uuid) -> Claim {
        Claim { call: self.clone(), attempt: uuid }
    }

    /// Out of where it waits without a task, if it does. It keeps its timer, since it may go back there.
    pub(super) fn takes_stand(&self) -> Option<(Arc<Session>, Stand)> {
        self.rest().stand.take()
    }

    /// As when its caller goes away.
    #[cfg(test)]
    pub(super) fn is_left(self: &Arc<Self>) {
        drop(Caller(self.clone()));
    }

    #[cfg(test)]
    pub(super) fn waits_without_a_task(&self) -> bool {
        self.rest().stand.is_some()
    }

    pub(super) fn rest(&self) -> MutexGuard<'_, Rest> {
        self.rest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stand {
    /// Rings when its standing may be another one, unless it is granted.
    pub(super) fn bell(&self) -> Arc<Bell<Call>> {
        match self {
            Self::Fair(stand) => stand.place.bell(),
            Self::Plain(place) => place.bell(),
        }
    }
}

/// The caller's end of a call.
pub(super) struct Caller(pub(super) Arc<Call>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.outlet.ends();
        let left = {
            let mut rest = self.0.rest();
            rest.is_left = true;
            (rest.timer.take(), rest.stand.take())
        };
        drop(left);
    }
}
