//! Collects the inner locks of one attempt of a call with `retry`, and lets their calls stop that attempt's body.
//!
//! An inner call only *requests* a stop, and keeps waiting for its lock. `run_body` accepts the request when the body
//! yields, unless the body could not be repeated. The body therefore sees no error, and a body that blocks its thread
//! on an inner call cannot hang.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{Body, Frame, FrameKind, current};
use crate::{
    background::clock::Tick,
    boxed::{BoxFuture, boxed},
    error::{Error, code::is_dead_connection},
    handle::locks::Locks,
    kind::Kind,
    path::{LockPath, list::Paths},
    sync::Mutex,
    transaction::own::stoppable::Stoppable,
};

/// If less than this is left of `wait`, a request tries once instead of waiting. Such a short wait
/// could end before the store has granted a free lock, whereas a single try waits for the store's reply.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);

/// How long a request for a stop stands. Normally the body is stopped in the same poll.
const STOP_REQUEST_TIME: Duration = Duration::from_millis(50);

/// The paths of exclusive inner locks, each with the kind that its call has requested.
pub(crate) type InnerPaths = BTreeMap<LockPath, Kind>;

/// The link between an attempt of `retry` and the inner calls of its body.
pub(crate) struct Learner {
    terms: Terms,
    state: Mutex<State>,
}

/// What an attempt allows its inner calls.
pub(crate) struct Terms {
    pub(crate) locks: Locks,
    /// What was left of the call's `wait` when the body started.
    pub(crate) wait: Option<Duration>,
    pub(crate) is_first_attempt: bool,
    /// How many more paths fit into the call's list.
    pub(crate) room: usize,
    /// Whether the attempt holds learned paths.
    pub(crate) has_learned: bool,
    /// Whether the call has an attempt to spare for a body that is stopped because it waits.
    pub(crate) may_stop_waiter: bool,
    /// The attempt's transaction, or `None` in a `TestTransaction`.
    pub(crate) transaction: Option<Arc<dyn Stoppable>>,
}

/// What the inner calls of an attempt have found out.
#[derive(Default)]
pub(crate) struct Lesson {
    /// The paths that the attempt did not hold at BEGIN.
    pub(crate) paths: InnerPaths,
    /// Whether a call on one of `paths` has failed because of another holder.
    pub(crate) has_conflict: bool,
    /// For how long at least one inner call was waiting.
    pub(crate) waited: Duration,
    /// Set if the body was stopped.
    pub(crate) stop: Option<Stop>,
}

/// The reason to stop a body, with the path of the inner call that has requested the stop.
#[derive(Clone, Debug)]
pub(crate) enum Stop {
    /// The inner call should wait for its lock before BEGIN instead.
    Waiting(LockPath),
    /// The inner call would fail because of a learned path.
    Obstructed(LockPath),
}

#[derive(Default)]
struct State {
    lesson: Lesson,
    /// The number of inner calls that are waiting, and since when at least one has been.
    waiters: Option<(usize, Tick)>,
    /// Whether an inner call has used another transaction, whose commit a repeat could duplicate.
    has_other_transaction: bool,
    requested_stop: Option<Stop>,
}

impl Learner {
    pub(crate) fn new(terms: Terms) -> Arc<Self> {
        Arc::new(Self { terms, state: Mutex::default() })
    }

    /// Records a request for exclusive `paths` that the transaction will keep. Returns whether the next attempt would
    /// take all of them, and at least one only because of this request.
    pub(crate) fn note_request(&self, locks: &Locks, paths: &[&LockPath], kind: Kind) -> bool {
        let known = &mut self.state.lock().lesson.paths;
        let new: Vec<_> = paths.iter().filter(|&&path| !known.contains_key(path)).collect();
        if locks.id() != self.terms.locks.id() || known.len() + new.len() > self.terms.room {
            return false;
        }

        known.extend(new.iter().map(|&&path| (path.clone(), kind)));
        !new.is_empty()
    }

    /// Returns whether [`note_request`](Self::note_request) has recorded all of `paths`.
    pub(crate) fn would_learn(&self, paths: &[&LockPath]) -> bool {
        let known = &self.state.lock().lesson.paths;
        paths.iter().all(|&path| known.contains_key(path))
    }

    /// Records that an inner call has failed with `error`.
    pub(super) fn note_failure(&self, error: &Error) {
        // An outdated snapshot is a `Database` error, unless InnoDB has ended the transaction for a conflict.
        let is_conflict = match error {
            Error::Busy { .. } | Error::Deadlock { .. } | Error::TransactionEnded { .. } => true,
            Error::Database { source, .. } => !source.inner().downcast_ref().is_some_and(is_dead_connection),
            _ => false,
        };
        let lesson = &mut self.state.lock().lesson;
        lesson.has_conflict |=
            is_conflict && error.path().is_some_and(|path| lesson.paths.contains_key(path));
    }

    /// Counts the time until the result is dropped as part of the call's `wait`.
    pub(crate) fn start_wait(self: &Arc<Self>) -> InnerWait {
        let now = self.terms.locks.clock().now();
        self.state.lock().waiters.get_or_insert((0, now)).0 += 1;
        InnerWait(self.clone())
    }

    /// Returns how long an inner call with the default `wait` may wait in this attempt.
    pub(crate) fn limit_wait(&self, wait: Option<Duration>) -> Option<Duration> {
        match self.wait_left().filter(|_| !self.terms.is_first_attempt) {
            Some(left) => Some(wait.map_or(left, |wait| wait.min(left))),
            None => wait,
        }
    }

    fn wait_left(&self) -> Option<Duration> {
        let state = self.state.lock();
        let running =
            state.waiters.map_or(Duration::ZERO, |(_, since)| self.terms.locks.clock().elapsed(since));
        self.terms.wait.map(|wait| remaining_wait(wait, state.lesson.waited + running))
    }

    /// Returns whether the body may be stopped for an inner call that would otherwise wait for up to `inner_wait`.
    ///
    /// The next attempt has only the rest of the call's own `wait`. If that is much shorter, a stop would turn a
    /// successful call into `Error::Busy`.
    pub(crate) fn may_stop_waiter(&self, inner_wait: Duration) -> bool {
        let has_time = self.wait_left().is_none_or(|left| !left.is_zero() && left >= inner_wait / 2);
        has_time && self.terms.may_stop_waiter && !self.state.lock().has_other_transaction
    }

    /// Returns whether other calls occupy half of the attempt's pool while they wait for locks. `own_waiters` is the
    /// number of waiting calls that do not count.
    pub(crate) fn is_pool_crowded(&self, own_waiters: usize) -> bool {
        let waiters = self.terms.locks.wait_graph().waiters_with_connections().saturating_sub(own_waiters);
        self.terms.transaction.as_ref().is_some_and(|transaction| transaction.is_pool_crowded(waiters))
    }

    /// Asks for a stop of the body, and returns only if the body goes on.
    pub(crate) async fn request_stop(self: &Arc<Self>, stop: Stop) {
        let Terms { locks, transaction: Some(transaction), has_learned, .. } = &self.terms else { return };
        if matches!(stop, Stop::Obstructed(_)) && !has_learned {
            return;
        }

        // The future of the inner call may have moved out of the body.
        let is_own = |body: &Body| body.learner().is_some_and(|learner| Arc::ptr_eq(&learner, self));
        let Some(remaining) =
            current().and_then(|frame| Some(frame.bodies().find(|body| is_own(body))?.hold.remaining()))
        else {
            return;
        };

        if transaction.can_undo_all(locks.databases().pool_states(), remaining).await {
            self.state.lock().requested_stop = Some(stop);
            let _request = StopRequest(self);
            locks.background().sleep_until(locks.clock().now() + STOP_REQUEST_TIME).await;
        }
    }

    /// Returns the findings of the attempt, which must have ended.
    pub(crate) fn take_lesson(&self) -> Lesson {
        std::mem::take(&mut self.state.lock().lesson)
    }
}

impl_debug!(Learner);

/// Returns what is left of `wait` after the time `spent`.
pub(crate) fn remaining_wait(wait: Duration, spent: Duration) -> Duration {
    let left = wait.saturating_sub(spent);
    if left < SHORTEST_WAIT { Duration::ZERO } else { left }
}

/// The wait of one inner call. Concurrent waits count only once.
pub(crate) struct InnerWait(Arc<Learner>);

impl Drop for InnerWait {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        match state.waiters.take() {
            Some((1, since)) => state.lesson.waited += self.0.terms.locks.clock().elapsed(since),
            others => state.waiters = others.map(|(count, since)| (count - 1, since)),
        }
    }
}

/// Withdraws the request for a stop when the inner call goes on or is dropped.
struct StopRequest<'a>(&'a Learner);

impl Drop for StopRequest<'_> {
    fn drop(&mut self) {
        self.0.state.lock().requested_stop = None;
    }
}

impl Frame {
    pub(in crate::call) fn set_learner(&self, learner: Arc<Learner>) {
        if let Some(body) = self.as_body() {
            body.extras.lock().get_or_insert_default().learner = Some(learner);
        }
    }

    /// Returns the learner of the innermost call that has begun a transaction, unless synchronous code lies in between.
    pub(in crate::call) fn learner(&self) -> Option<Arc<Learner>> {
        self.chain()
            .take_while(|frame| !matches!(frame.kind(), FrameKind::Boundary(_)))
            .filter_map(Self::as_body)
            .find(|body| body.transaction.lock().is_some())?
            .learner()
    }

    /// Returns `true` if this call's body must be stopped now, and records that stop.
    pub(in crate::call) fn accept_stop(&self) -> bool {
        let Some(learner) = self.as_body().and_then(Body::learner) else { return false };
        let mut state = learner.state.lock();
        // During a shutdown, no further attempt starts.
        if state.has_other_transaction || self.may_have_committed() || learner.terms.locks.is_stopping() {
            return false;
        }

        state.lesson.stop = state.requested_stop.take();
        state.lesson.stop.is_some()
    }

    /// Returns the result of this attempt if its body was stopped. The caller gets that error only if a shutdown
    /// prevents the next attempt.
    pub(in crate::call) fn stop_error(&self) -> Option<Error> {
        let learner = self.as_body()?.learner()?;
        let lesson = &learner.state.lock().lesson;
        let (Stop::Waiting(path) | Stop::Obstructed(path)) = lesson.stop.as_ref()?;
        Some(Error::busy(path.clone(), lesson.waited, None))
    }
}

impl Body {
    fn learner(&self) -> Option<Arc<Learner>> {
        self.extras.lock().as_ref()?.learner.clone()
    }
}

/// Tells the enclosing attempts that a call is about to lock `paths` in the transaction on `connection`, or in a new
/// one. Returns `None` if no attempt has another transaction.
///
/// That other transaction would wait for the fence row of a learned path, so the future first stops a body that holds
/// one. After that, the body is never stopped, because the other transaction may commit at any time.
pub(crate) fn enter_transaction<'p>(
    connection: Option<usize>,
    paths: impl IntoIterator<Item = &'p LockPath>,
) -> Option<BoxFuture<'static, ()>> {
    let frame = current()?;
    let is_other = |body: &&Body| body.transaction.lock().as_ref().map(|open| open.connection) != connection;
    let attempts: Vec<_> = frame
        .bodies()
        .filter(is_other)
        .filter_map(|body| Some((body.learner()?, body.hold.clone())))
        .collect();
    if attempts.is_empty() {
        return None;
    }

    let paths = Paths::new(paths.into_iter().cloned().map(Ok)).ok()?;
    Some(boxed(async move {
        for (learner, hold) in attempts {
            if let Some(part) = hold.learned_parts().iter().find(|part| paths.contains(part.path())) {
                learner.request_stop(Stop::Obstructed(part.path().clone())).await;
            }

            let mut state = learner.state.lock();
            state.has_other_transaction = true;
            state.lesson.paths.retain(|path, _| !paths.contains(path));
        }
    }))
}
