//! Acquires the locks of a call inside a body that `retry` may repeat.
//!
//! Such a call waits on the connection of that body's transaction. If it locks out of order, it may be part of a
//! deadlock, and if the pool is crowded with waiters, it delays unrelated calls. In both cases it soon *gives way*: it
//! stops the body, and the next attempt waits for the lock before BEGIN.
//!
//! Giving way doubles the work of a call, and so halves the rate of a popular path. A queue that moves is not part of a
//! deadlock, so a call in such a queue gives way later, unless the pool is crowded.

use std::{future::pending, iter, sync::Arc, time::Duration};

use super::{LockRequest, Via, many::acquire_all};
use crate::{
    background::clock::Tick,
    boxed::boxed,
    call::{
        chain::{
            self, Frame,
            learner::{InnerWait, Learner, Stop},
        },
        nested_wait::{self, Wait},
    },
    error::Error,
    hold::Hold,
    kind::Kind,
    path::{LockPath, list::Paths},
};

/// The pauses before the polls of a queue. Most holders finish within the first one, and later pauses are longer
/// because each poll is a request to the store.
const FIRST_PAUSES: [Duration; 2] = [Duration::from_millis(50); 2];
const LATER_PAUSE: Duration = Duration::from_millis(200);

/// A call leaves a moving queue at its first poll after this time, or after a quarter of its wait if that is shorter.
/// Its body would otherwise see `Busy` although the next attempt has time to wait, or would have little `timeout` left.
const MAX_STAY: Duration = Duration::from_secs(1);

/// The harm that a call may do by waiting on its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Risk {
    FullPool,
    Deadlock,
}

/// Acquires the locks of `request`, and reports them to `learner`.
pub(super) async fn acquire(
    mut request: LockRequest,
    via: Via,
    learner: Arc<Learner>,
    asked: Tick,
) -> Result<Arc<Hold>, Error> {
    let is_learnable = request.is_learnable();
    let missing = missing_paths(&request.paths, request.locks.id());
    let is_new = is_learnable && learner.note_request(&request.locks, &missing, request.options.kind);

    request.limit_inner_wait();
    let _wait = request.start_inner_wait();

    let LockRequest { locks, paths, options, written } = &request;
    let acquiring = acquire_all(locks, paths, *options, written.wait_is_default, via, asked);
    let acquired = if is_new && risk_of_waiting(&request, &learner, 0).is_some() {
        tokio::select! {
            biased;
            acquired = acquiring => acquired,
            never = boxed(give_way_if_needed(&request, &learner, asked)) => never,
        }
    } else {
        acquiring.await
    };

    match &acquired {
        Ok(_) if is_new => locks.wait_graph().note_grant(paths, locks.clock().now()),
        Err(Error::WrongKind { path, .. }) => learner.request_stop(Stop::Obstructed(path.clone())).await,
        _ => {}
    }
    acquired
}

/// Polls the queue in which `request` waits, and asks for a stop of the body at most once.
///
/// Two polls must find the path taken. A slow store must not make the body run again, and normally grants a free lock
/// before it has answered both.
async fn give_way_if_needed(request: &LockRequest, learner: &Arc<Learner>, asked: Tick) -> ! {
    let locks = &request.locks;
    let end_of_stay = asked + MAX_STAY.min(longest_wait(request) / 4);
    let mut earlier: Option<Front> = None;

    for pause in FIRST_PAUSES.into_iter().chain(iter::repeat(LATER_PAUSE)) {
        let paused = locks.clock().now();
        locks.background().sleep_until(paused + pause).await;
        let front = Front::read(request, asked, paused).await;

        if let (Some(front), Some(earlier)) = (&front, &earlier)
            && front.path == earlier.path
            && let Some(risk) = risk_of_waiting(request, learner, 1)
            && (risk == Risk::FullPool || front == earlier || locks.clock().now() >= end_of_stay)
        {
            learner.request_stop(Stop::Waiting(front.path.clone())).await;
            break;
        }
        earlier = front;
    }
    pending().await
}

/// The first entry of a queue.
#[derive(PartialEq, Eq)]
struct Front {
    path: LockPath,
    holder: Holder,
}

#[derive(PartialEq, Eq)]
enum Holder {
    /// An inner call of this process, which has got the lock at this time.
    GrantedAt(Tick),
    /// All holders of an unfair lock on ZooKeeper have the same `name`, so handovers within a process do not show.
    Polled { name: String, identity: Option<String> },
}

impl Front {
    /// Reads the queue in which `request` waits. Returns `None` if that queue is empty, or the store has failed.
    ///
    /// A grant in this process since the time `paused` replaces the request to the store. On PostgreSQL, such a request
    /// takes a third of the server's time for a whole call, and each waiter of a popular path would send one or two.
    async fn read(request: &LockRequest, asked: Tick, paused: Tick) -> Option<Self> {
        let locks = &request.locks;
        // A concurrent call in the same transaction may have taken a path since the last poll.
        let path = locks.wait_graph().first_awaited(&missing_paths(&request.paths, locks.id()), asked)?;
        if let Some(granted) = locks.wait_graph().last_grant(&path).filter(|&granted| granted >= paused) {
            return Some(Self { path, holder: Holder::GrantedAt(granted) });
        }

        let entry = locks.store().inspect_front(&path).await.ok()?.into_iter().next()?;
        Some(Self { path, holder: Holder::Polled { name: entry.name, identity: entry.identity } })
    }
}

/// A joined call that has its grant, and may have to wait at its fence rows for a transaction of the application.
pub(in crate::call) struct RowWaiter {
    request: LockRequest,
    learner: Arc<Learner>,
}

impl RowWaiter {
    /// Returns `None` unless the next attempt would take the paths of `request` in advance.
    pub(in crate::call) fn new(request: &LockRequest) -> Option<Box<Self>> {
        let learner = chain::current().filter(|_| request.is_learnable())?.learner()?;
        let missing = missing_paths(&request.paths, request.locks.id());
        (!missing.is_empty() && learner.would_learn(&missing))
            .then(|| Box::new(Self { request: request.clone(), learner }))
    }

    /// Gives way if necessary, after an attempt has found a row locked. No statement must be running.
    pub(in crate::call) async fn on_block(&self) {
        if risk_of_waiting(&self.request, &self.learner, 0).is_some() {
            self.learner.request_stop(Stop::Waiting(self.request.paths.first().clone())).await;
        }
    }
}

/// Returns those of `paths` that the enclosing calls and their transactions do not have.
fn missing_paths(paths: &Paths, locks: u64) -> Vec<&LockPath> {
    let frame = chain::current();
    let has = |frame: &Frame, path: &LockPath| {
        frame.hold_of(locks, path).is_some() || !frame.kept_locks(locks, path).is_empty()
    };
    paths.iter().filter(|path| frame.as_ref().is_none_or(|frame| !has(frame, path))).collect()
}

/// Returns why `request` should stop the body instead of waiting long, or `None` if it should wait. `own_waiters` is 1
/// if the request is already registered as a waiter.
fn risk_of_waiting(request: &LockRequest, learner: &Learner, own_waiters: usize) -> Option<Risk> {
    let LockRequest { locks, paths, .. } = request;
    let frame = chain::current()?;

    let wait = longest_wait(request);
    if wait.is_zero() || !learner.may_stop_waiter(wait) {
        return None;
    }
    if learner.is_pool_crowded(own_waiters) {
        return Some(Risk::FullPool);
    }

    let mut is_out_of_order = false;
    if let Some(&first) = missing_paths(paths, locks.id()).first() {
        frame.each_hold(|hold| is_out_of_order |= first < hold.path());
    }
    is_out_of_order.then_some(Risk::Deadlock)
}

/// Returns how long `request` would wait if it started now.
fn longest_wait(request: &LockRequest) -> Duration {
    let now = request.locks.clock().now();
    let wait = Wait { limit: request.options.wait, is_default: true };
    nested_wait::wait_until(wait, now, request.paths.first(), chain::current().as_deref()).since(now)
}

impl LockRequest {
    /// Shortens the default `wait` to what an enclosing attempt of `retry` has left.
    pub(in crate::call) fn limit_inner_wait(&mut self) {
        if let Some(learner) = self.learner_that_shares_wait() {
            self.options.wait = learner.limit_wait(self.options.wait);
        }
    }

    /// Counts the time until the result is dropped towards the `wait` of an enclosing call with `retry`.
    pub(in crate::call) fn start_inner_wait(&self) -> Option<InnerWait> {
        Some(self.learner_that_shares_wait()?.start_wait())
    }

    /// Returns `None` for a written `wait`, and for a re-entry, which waits only for a call in the same transaction.
    fn learner_that_shares_wait(&self) -> Option<Arc<Learner>> {
        let learner = chain::current().filter(|_| self.written.wait_is_default)?.learner()?;
        (!missing_paths(&self.paths, self.locks.id()).is_empty()).then_some(learner)
    }

    /// Returns whether a later attempt could take this request's paths in advance. A written `wait` says that the
    /// caller wants to see `Error::Busy` after that time.
    fn is_learnable(&self) -> bool {
        self.written.is_kept
            && self.written.wait_is_default
            && !self.is_try()
            && matches!(self.options.kind, Kind::Fair | Kind::Unfair | Kind::Write)
    }
}
