//! Support for transaction locks, which the caller's own transaction takes and its COMMIT or
//! ROLLBACK releases.
//!
//! A transaction lock is a database lock on the path, so it needs no extra transaction. A
//! transaction keeps it only if the path's queue is empty, and the first entry of a queue is
//! granted only when no transaction holds the path. The two forms therefore exclude each other.
//!
//! Each call that wants a transaction lock has a [`Reservation`]. The reservations of a path take
//! turns, so at most one call of this process asks the database for the path while the others wait
//! in memory. Each reservation also has a [`Standby`] request for the queue. As soon as one call of
//! this process joins the queue of the path, all standby requests join it in their order (G9).

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use tokio::sync::{Notify, oneshot};
use uuid::Uuid;

use super::{
    hold_back::HoldBacks,
    shared::{Holder, Shared, State},
    waiters::Waiting,
};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    hold::Hold,
    path::{LockPath, list::Paths},
    store::Request,
    token::Ensemble,
};

/// How long calls use the queue after an attempt has found transaction locks unsupported. The cause can
/// pass, as when one connection of the pool led to a standby during a failover.
const UNSUPPORTED_PAUSE: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(5));

/// A call's position among the calls of this process that want a transaction lock on the same path.
/// A list of paths has its position on its first path, as it would in the queue. The reservation
/// lasts until the call's transaction has ended, or until the call has joined the queue.
#[derive(Debug)]
pub(crate) struct Reservation {
    shared: Arc<Shared>,
    pub(crate) paths: Paths,
    id: u64,
    changed: Arc<Notify>,
}

/// What a call with a [`Reservation`] should do next.
pub(crate) enum ReservationStep {
    /// The call may ask the database. `is_held` says that another call of this process holds one of
    /// the paths, so that an attempt would have to wait.
    Attempt { expected: Expected, is_held: bool },
    /// An earlier call of this process is still waiting.
    Wait,
    /// This process has entries in the queue, which must drain before an attempt can succeed.
    HoldBack,
    /// The call must use the queue.
    Queue,
}

/// The values that a transaction checks before it takes a lock directly. `session` and `ensemble`
/// must exist in the transaction's database, which proves that this database stores the locks.
#[derive(Debug)]
pub(crate) struct Expected {
    pub(crate) session: Uuid,
    pub(crate) ensemble: Ensemble,
    /// The ids of this process's earlier requests for the paths that have been released, but whose
    /// rows may not be deleted yet. The transaction ignores these rows when it checks that the
    /// queue is empty.
    pub(crate) leaving: Vec<i64>,
}

impl Reservation {
    /// Reserves `paths`. `request` asks the queue for the first of them. Returns `None` if this
    /// session cannot use transaction locks.
    pub(super) fn with_standby(shared: &Arc<Shared>, paths: Paths, request: Request) -> Option<Standby> {
        let changed = Arc::new(Notify::new());
        let (joined, receiver) = oneshot::channel();

        let mut state = shared.lock();
        if state.must_queue() {
            return None;
        }

        let reservations = &mut state.reservations;
        reservations.last_id += 1;
        let id = reservations.last_id;
        let candidate = Candidate { request, joined, changed: changed.clone() };
        reservations.paths.entry(paths.first().clone()).or_default().candidates.insert(id, candidate);
        drop(state);
        Some(Standby { reservation: Arc::new(Self { shared: shared.clone(), paths, id, changed }), receiver })
    }

    pub(crate) fn next_step(&self) -> ReservationStep {
        let state = self.shared.lock();
        let reserved = |path| state.reservations.paths.get(path);
        let candidates = reserved(self.paths.first()).map(|reserved| &reserved.candidates);
        let Some(candidates) = candidates.filter(|candidates| candidates.contains_key(&self.id)) else {
            return ReservationStep::Queue;
        };

        if state.must_queue() {
            return ReservationStep::Queue;
        }
        if candidates.keys().next() != Some(&self.id) {
            return ReservationStep::Wait;
        }
        if self.paths.iter().any(|path| state.queues.is_wanted(path)) {
            return ReservationStep::HoldBack;
        }

        ReservationStep::Attempt {
            expected: state.expected(&self.paths),
            is_held: self.paths.iter().filter_map(reserved).any(|reserved| !reserved.holders.is_empty()),
        }
    }

    /// Returns whether the call should wait for the queue to drain, instead of joining it.
    pub(crate) fn may_hold_back(&self) -> bool {
        self.shared.lock().reservations.hold_backs.is_promising(self.paths.first())
    }

    /// Records that the call has held back, and must use the queue all the same.
    pub(crate) fn on_failed_hold_back(&self) {
        self.shared.lock().reservations.hold_backs.on_failure(self.paths.first());
    }

    /// Completes when an earlier reservation on the first path has been granted or has ended, or
    /// when the standby request has joined the queue. Other changes of the [`next_step`](Self::next_step) must
    /// be polled for.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Registers the locks that a transaction has taken, so that they are marked as lost if this
    /// process's heartbeats stop being acknowledged (G7). Returns false if that has already happened
    /// to the `expected` session.
    pub(crate) fn register(&self, holds: &[Arc<Hold>], expected: &Expected) -> bool {
        let mut state = self.shared.lock();
        state.reservations.pause = None;
        state.reservations.hold_backs.on_transaction_lock(self.paths.first());
        for hold in holds {
            let reserved = state.reservations.paths.entry(hold.path().clone()).or_default();
            reserved
                .holders
                .insert(self.id, Holder { hold: Arc::downgrade(hold), function: hold.function() });
        }
        state.session == expected.session && state.lease.verdict(Tick::now()).is_none()
    }

    /// Gives up the call's position after it has got its locks, so that the next call gets its turn.
    pub(crate) fn step_aside(&self) {
        if let Some(reserved) = self.shared.lock().reservations.paths.get_mut(self.paths.first()) {
            reserved.remove_candidate(self.id);
        }
    }

    /// Returns the identity of this process.
    pub(crate) fn identity(&self) -> &str {
        &self.shared.identity
    }

    /// Makes calls use the queue for a while, unless the `expected` session has
    /// already been replaced. A transaction calls this when it cannot confirm that its database
    /// stores the locks. The lock store then opens a new connection, because the pool may have moved
    /// to another server.
    pub(crate) fn mark_unsupported(&self, expected: &Expected) {
        let mut state = self.shared.lock();
        if state.session != expected.session || state.must_queue() {
            return;
        }
        state.is_unfit = true;
        let mut backoff = state.reservations.pause.take().map_or(UNSUPPORTED_PAUSE, |pause| pause.backoff);
        state.reservations.pause = Some(Pause { until: Tick::now() + backoff.next_pause(), backoff });
        self.shared.work.notify_one();
    }
}

impl State {
    pub(super) fn expected(&self, paths: &Paths) -> Expected {
        let leaving = paths.iter().flat_map(|path| self.queues.leaving_from(path)).collect();
        Expected { session: self.session, ensemble: self.ensemble, leaving }
    }

    fn must_queue(&self) -> bool {
        let is_running = |pause: &Pause| Tick::now() < pause.until;
        self.is_closed || self.is_unfit && self.reservations.pause.as_ref().is_some_and(is_running)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        for path in self.paths.iter() {
            if let Some(reserved) = state.reservations.paths.get_mut(path) {
                reserved.holders.remove(&self.id);
                reserved.remove_candidate(self.id);
                if reserved.holders.is_empty() && reserved.candidates.is_empty() {
                    state.reservations.paths.remove(path);
                }
            }
            if state.queues.is_wanted(path) {
                state.has_freed = true;
                self.shared.work.notify_one();
            }
        }
    }
}

/// The queue request of a call with a [`Reservation`]. Dropping it withdraws the request.
pub(super) struct Standby {
    pub(super) reservation: Arc<Reservation>,
    receiver: oneshot::Receiver<Waiting>,
}

impl Standby {
    /// Puts this request and all others of its path into the queue, if that has not happened yet.
    /// Returns `None` if the request's `wait` has run out, or if the store is closed.
    pub(super) fn join(mut self) -> Option<Waiting> {
        self.reservation.shared.join_standbys(self.reservation.paths.first());
        self.receiver.try_recv().ok()
    }
}

/// The reservations of one process.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    paths: HashMap<LockPath, Reserved>,
    last_id: u64,
    pub(super) hold_backs: HoldBacks,
    /// The latest pause since a call last got a transaction lock.
    pause: Option<Pause>,
}

/// A time during which no call attempts a transaction lock.
#[derive(Debug)]
struct Pause {
    until: Tick,
    backoff: Backoff,
}

impl Reservations {
    /// Returns the locks that calls have taken inside their transactions.
    pub(super) fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.paths.values().flat_map(|reserved| reserved.holders.values())
    }
}

/// The reservations of one path, by their ids.
#[derive(Debug, Default)]
struct Reserved {
    /// The calls that have neither got the lock nor joined the queue. The first one has its turn.
    candidates: BTreeMap<u64, Candidate>,
    /// There can be two holders for a moment, because the database grants the lock to the next call
    /// before the previous call has read the reply to its COMMIT.
    holders: BTreeMap<u64, Holder>,
}

#[derive(Debug)]
struct Candidate {
    request: Request,
    joined: oneshot::Sender<Waiting>,
    changed: Arc<Notify>,
}

impl Reserved {
    fn remove_candidate(&mut self, id: u64) {
        self.candidates.remove(&id);
        if let Some(next) = self.candidates.values().next() {
            next.changed.notify_one();
        }
    }
}

impl Shared {
    /// Adds the standby requests of `path` to its queue, in their order.
    pub(super) fn join_standbys(self: &Arc<Self>, path: &LockPath) {
        let mut untaken = Vec::new();
        let mut state = self.lock();
        let State { reservations, queues, is_closed, .. } = &mut *state;
        let Some(reserved) = reservations.paths.get_mut(path) else { return };
        for Candidate { request, joined, changed } in std::mem::take(&mut reserved.candidates).into_values() {
            if !*is_closed && !joined.is_closed() && request.wait_until > Tick::now() {
                untaken.extend(joined.send(self.enqueue(queues, request, false)).err());
            }
            changed.notify_one();
        }
        // Dropping a `Waiting` locks the state again.
        drop(state);
        drop(untaken);
    }
}
