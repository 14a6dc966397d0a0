//! The state that one process shares between its waiting calls, its granted locks and the
//! background task that talks to the server.

use std::{
    collections::VecDeque,
    sync::{Arc, MutexGuard, Weak},
    time::Duration,
};

use tokio::sync::{Notify, oneshot};
use uuid::Uuid;

use super::{
    deadlines::Deadlines,
    limits::Limits,
    reservation::Reservations,
    server::{Amendment, Batch, GrantState, Reply},
    state::{self, Overdue, QueueState, Refusal, StuckRelease},
    waiters::Waiter,
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error, LostReason},
    hold::{Done, Hold, Lease},
    kind::other_permits,
    observe::log,
    path::LockPath,
    store::{
        QueueEntry,
        job::{JobReply, JobRequest},
    },
    sync::Mutex,
    token::Ensemble,
};

/// How long a try-lock call waits for the server's reply.
///
/// This also decides which error any other call gets when its wait times out. If the server has not
/// replied for at least this long, the error is `Unavailable`. Otherwise it is `Busy`.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<State>,
    pub(super) deadlines: Deadlines,
    /// Wakes the driver when there is something to send to the server.
    pub(super) work: Notify,
    /// Starts a check for forgotten job records when the driver has lost its connection.
    pub(super) disconnected: Notify,
    pub(super) identity: Arc<str>,
    pub(super) server: String,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) queues: QueueState<Waiter, Holder, Done>,
    admin_requests: VecDeque<AdminRequest>,
    /// A request for a job's record that the driver must send, because no second connection is available.
    pub(super) job_request: Option<JobAttempt>,
    pub(super) last_job_reply: Tick,
    pub(super) lease: Arc<Lease>,
    pub(super) ensemble: Ensemble,
    pub(super) last_reply: Tick,
    /// The number of times that the driver has replaced its connection.
    pub(super) reconnects: u64,
    /// Roughly how long this process has run since it last read the heartbeats of the others. Time
    /// during which the process was frozen does not count.
    pub(super) awake: Duration,
    pub(super) last_error: Option<Error>,
    pub(super) limits: Limits,
    /// The error of the last batch that failed to add entries. This field and the next two are reset
    /// when the server accepts a new entry.
    pub(super) join_error: Option<Error>,
    /// The last path on which new entries have failed in a batch of their own.
    pub(super) failed_path: Option<LockPath>,
    /// The time until which the store counts as not ready, because it accepts no new entries.
    pub(super) unready_until: Tick,
    pub(super) is_closed: bool,
    /// The id of the current session. A transaction looks for this row to verify that it runs in
    /// the database that stores the locks.
    pub(super) session: Uuid,
    /// The paths on which a transaction of this process holds or attempts a transaction lock.
    pub(super) reservations: Reservations,
    /// Set after an attempt to take a lock inside a user's transaction has shown that this database
    /// does not support it. Calls then use the queue, and try again only after a pause.
    pub(super) is_unfit: bool,
    /// Set when a transaction of this process has released a path for which other local tasks wait.
    /// The server sends no notification for that, so their status must be checked now.
    pub(super) has_freed: bool,
}

/// A request that does not acquire a lock, together with the channel for its reply.
#[derive(Debug)]
pub(super) struct AdminRequest {
    pub(super) command: AdminCommand,
    pub(super) reply: oneshot::Sender<Result<Vec<QueueEntry>, Error>>,
}

#[derive(Debug)]
pub(super) enum AdminCommand {
    Inspect(LockPath),
    /// Applies an amendment. The reply is an empty list.
    Amend(Amendment),
}

/// One attempt at a request for a job's record, with the channel for its result.
pub(super) type JobAttempt = (JobRequest, oneshot::Sender<Result<JobReply, Error>>);

/// A weak reference from a queue entry to its granted lock. Never upgrade it while the state mutex
/// is locked. The upgraded reference could become the last one, and dropping it releases the lock,
/// which locks that mutex again.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) hold: Weak<Hold>,
    pub(super) function: &'static str,
}

impl Shared {
    pub(super) fn new(
        identity: Arc<str>,
        server: String,
        session: Uuid,
        lease: Arc<Lease>,
        ensemble: Ensemble,
    ) -> Arc<Self> {
        let state = State {
            queues: QueueState::new(),
            admin_requests: VecDeque::new(),
            job_request: None,
            last_job_reply: Tick::now(),
            lease,
            ensemble,
            last_reply: Tick::now(),
            reconnects: 0,
            awake: Duration::ZERO,
            last_error: None,
            limits: Limits::new(),
            join_error: None,
            failed_path: None,
            unready_until: Tick::from_nanos(0),
            is_closed: false,
            session,
            reservations: Reservations::default(),
            is_unfit: false,
            has_freed: false,
        };

        Arc::new(Self {
            state: Mutex::new(state),
            deadlines: Deadlines::default(),
            work: Notify::new(),
            disconnected: Notify::new(),
            identity,
            server,
        })
    }

    /// Lets the driver send `command`. If the store is closed, the channel ends without a reply.
    pub(super) fn ask(&self, command: AdminCommand) -> oneshot::Receiver<Result<Vec<QueueEntry>, Error>> {
        let (reply, replied) = oneshot::channel();
        let mut state = self.lock();
        if !state.is_closed {
            state.admin_requests.push_back(AdminRequest { command, reply });
        }
        drop(state);
        self.work.notify_one();
        replied
    }

    pub(super) fn next_admin_request(&self) -> Option<AdminRequest> {
        self.lock().admin_requests.pop_front()
    }

    /// Lets the driver send `request`. It replaces an earlier request, which the only caller has given up.
    pub(super) async fn send_job_request(&self, request: JobRequest) -> Result<JobReply, Error> {
        let (sender, reply) = oneshot::channel();
        self.lock().job_request = Some((request, sender));
        self.work.notify_one();
        reply.await.unwrap_or(Err(Error::closed()))
    }

    pub(super) fn unavailable(&self, waited: Duration) -> Error {
        self.lock().unavailable(&self.server, waited)
    }

    /// Returns when the next batch must be sent: never if there is no work, and at once if any work
    /// is urgent. Work that can wait is due at the time `gathered`, so that more work can join the
    /// batch.
    pub(super) fn next_batch_due(&self, gathered: Tick) -> Tick {
        let state = self.lock();
        let at_once = Tick::from_nanos(0);
        if state.has_freed || !state.admin_requests.is_empty() || state.job_request.is_some() {
            return at_once;
        }
        if !state.queues.has_pending_work(&state.limits) {
            return state.limits.retry_due();
        }
        if state.queues.may_gather() { gathered } else { at_once }
    }

    /// Returns whether a call is waiting for a lock or for the reply to an admin request.
    pub(super) fn has_callers(&self) -> bool {
        let state = self.lock();
        state.queues.has_waiters() || state.admin_requests.iter().any(|request| !request.reply.is_closed())
    }

    /// Builds the next batch of requests for the server. See [`QueueState::next_batch`].
    pub(super) fn next_batch(&self, checks: bool, reconcile: bool) -> Batch {
        let State { queues, limits, .. } = &mut *self.lock();
        let now = Tick::now();
        limits.advance(now);

        let mut batch = queues.next_batch(limits, checks, reconcile);
        batch.positions = queues.position_queries(&batch.checks, now);
        batch
    }

    /// Makes a batch cheaper, unless it serves to find the cause of a failure. See
    /// [`QueueState::skip_distant_checks`].
    pub(super) fn skip_distant_checks(&self, batch: &mut Batch, now: Tick) {
        let deadline = self.deadlines.first_after(now);
        let state = self.lock();
        if state.limits.allows_all_parts() {
            state.queues.skip_distant_checks(batch, now, deadline);
            batch.may_omit_holders = state.queues.may_omit_holders(batch, now, deadline);
        }
    }

    /// Applies a reply. Returns true if it granted the lock to an entry that had been waiting.
    pub(super) fn on_reply(self: &Arc<Self>, batch: &Batch, mut reply: Reply) -> bool {
        let mut untaken = Vec::new();
        let now = Tick::now();
        let mut state = self.lock();
        state.last_reply = now;
        state.last_error = None;
        if !batch.joins.is_empty() {
            state.join_error = None;
            state.failed_path = None;
            state.unready_until = Tick::from_nanos(0);
        }

        let State { queues, lease, ensemble, .. } = &mut *state;
        if lease.verdict(now).is_some() {
            // The last acknowledged heartbeat is too old, so other processes may be about to expire
            // this session. Granting a lock would be unsafe. Keep the requests waiting, and let a
            // later reply report their grants again.
            for status in &mut reply.statuses {
                if let GrantState::Granted(_) = status.turn {
                    status.turn = GrantState::Blocked;
                }
            }
        }

        let grant = self.grant(lease, *ensemble, &mut untaken);
        let outcome = queues.on_reply(now, batch, reply, grant);
        drop(state);

        // Dropping an untaken hold locks the state mutex, so it must follow the unlock above.
        let state::FollowUp { left, refused, lost, has_turn } = outcome;
        drop((left, untaken));
        for (Waiter { request, turn }, refusal) in refused {
            let error = match refusal {
                Refusal::Busy(holder) => Error::busy(request.path.clone(), Duration::ZERO, Some(holder)),
                Refusal::Disagrees(theirs) => other_permits(&request.path, theirs),
            };
            let _ = turn.send(Err(error));
        }

        end_holds(&lost, LostReason::NodeGone);
        has_turn
    }

    /// Retries the removals that the server has skipped, and reports those that have lasted too long.
    pub(super) fn on_heartbeat(&self) {
        let Overdue { releases, paths } = self.lock().queues.on_heartbeat();
        if !paths.is_empty() {
            log!(warn: entries = paths.len(), path = paths.iter().flatten().next().map(LockPath::as_str),
                "cannot remove queue entries, probably because another transaction has locked their rows \
                in zklock_line; their locks stay taken until that transaction ends");
        }
        fail_releases(releases);
    }

    /// Records that the batch in flight got no reply, so that its outcome is unknown.
    pub(super) fn on_no_reply(&self) {
        self.lock().queues.on_no_reply();
    }

    /// Records that the connection was lost, or that reconnecting failed.
    pub(super) fn on_disconnect(&self, error: Error) {
        let mut state = self.lock();
        state.lease.connected(false);
        state.last_error = Some(error);
        if let Some((_, reply)) = state.job_request.take() {
            let _ = reply.send(Err(state.unavailable(&self.server, Duration::ZERO)));
        }
        self.disconnected.notify_one();
    }

    pub(super) fn lease(&self) -> Arc<Lease> {
        self.lock().lease.clone()
    }

    /// Replaces an expired session with a new one. All locks of this process are marked as lost,
    /// and all waiters join their queues again.
    pub(super) fn start_new_session(&self, session: Uuid, lease: Arc<Lease>, ensemble: Ensemble) {
        // A restored server may still have the old session, whose removal `abandon` delays.
        self.fail_pending_releases();
        let mut state = self.lock();
        state.lease.end();
        state.lease = lease;
        state.session = session;
        state.is_unfit = false;
        state.ensemble = ensemble;
        let (mut holds, left) = state.queues.start_new_session();
        holds.extend(state.holds_of_transactions());
        drop(state);
        end_holds(&holds, LostReason::SessionExpired);
        drop(left);
    }

    /// Marks all locks of this process as lost for `reason`, although the session may still exist
    /// on the server.
    pub(super) fn revoke(&self, reason: LostReason) {
        let state = self.lock();
        let holds: Vec<_> = state.queues.holds().cloned().chain(state.holds_of_transactions()).collect();
        drop(state);
        end_holds(&holds, reason);
    }

    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let waiters = state.queues.dismiss();
        let admin_requests = std::mem::take(&mut state.admin_requests);
        drop(state);
        // Each caller takes the end of its channel for `Error::Closed`.
        drop((waiters, admin_requests));
        self.work.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Fails all pending releases, because the wait for them ends while their entries may still be on the server.
    pub(super) fn fail_pending_releases(&self) {
        let stuck = self.lock().queues.take_stuck_releases();
        fail_releases(stuck);

        let releases = self.lock().queues.take_done();
        for release in releases {
            release.failed(self.unavailable(Duration::ZERO));
        }
    }

    /// Marks the remaining locks as lost and completes all pending releases. Call this after the
    /// background task has stopped talking to the server.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.lease.end();
        let (holds, left) = state.queues.start_new_session();
        drop(state);
        end_holds(&holds, LostReason::Closed);
        drop(left);
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Marks the locks in `holds` as lost. The state mutex must not be locked, because this calls the
/// wakers of other tasks.
fn end_holds(holds: &[Holder], reason: LostReason) {
    for hold in holds.iter().filter_map(|holder| holder.hold.upgrade()) {
        hold.end(reason);
    }
}

/// Gives each of `releases` an error. The state mutex must not be locked.
fn fail_releases(releases: Vec<StuckRelease<Done>>) {
    for StuckRelease { path, done } in releases {
        let why = "the lock may still be taken, probably because another transaction has locked its row in zklock_line";
        done.failed(Error::backend(path, why));
    }
}

impl State {
    /// Returns the locks that calls of this process have taken inside their transactions. These
    /// locks have no queue entry.
    fn holds_of_transactions(&self) -> Vec<Holder> {
        self.reservations.holders().cloned().collect()
    }

    pub(super) fn unavailable(&self, server: &str, waited: Duration) -> Error {
        let source = match &self.last_error {
            Some(Error::Unavailable { source, .. }) => source.clone(),
            last_error => last_error.clone().map(Cause::new),
        };
        Error::unavailable(server.to_owned(), waited, source)
    }

    pub(super) fn holder(&self, identity: &str, path: &LockPath) -> Option<String> {
        let own = self.queues.hold(path);
        own.map(|hold| format!("{identity} in {}", hold.function)).or_else(|| self.queues.other_holder(path))
    }
}
