//! The state that the callers, the holds and the driver of one process share.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::sync::{Notify, oneshot};
use uuid::Uuid;

use super::{
    line::{self, Granted, Lines, Refusal},
    relay::Relay,
    server::{Amendment, Answer, Exchange, Join, Turn},
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error, LostReason},
    hold::{Contender, Done, Grant, Hold, Lease},
    kind::other_permits,
    path::LockPath,
    store::{BoxFuture, QueueEntry, Request, attempt::attempt},
    token::Ensemble,
};
#[cfg(any(feature = "postgres", feature = "mysql"))]
use {
    super::standby::Standby,
    std::collections::{HashMap, hash_map::Entry},
};

/// How long a call that tries only once waits for the server's reply. A waiter that times out after
/// the server has been silent this long gets `Unavailable` instead of `Busy`.
pub(super) const SILENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Table {
    state: Mutex<State>,
    /// Wakes the driver when there is something to send to the server.
    pub(super) news: Notify,
    /// Lets a releasing task send the release from its own thread, if the driver runs inside this
    /// relay.
    pub(super) relay: Relay,
    pub(super) identity: Arc<str>,
    server: String,
}

#[derive(Debug)]
struct State {
    lines: Lines<Waiter, Holder, Done>,
    errands: VecDeque<Errand>,
    validity: Arc<Lease>,
    ensemble: Ensemble,
    answered: Tick,
    trouble: Option<Error>,
    is_closed: bool,
    /// The id of the current session. A transaction looks for this row to verify that it runs in
    /// the database that stores the locks.
    session: Uuid,
    /// The paths on which a transaction of this process holds or attempts a transaction lock.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    reservations: HashMap<LockPath, Reserved>,
    /// Whether transaction locks are disabled for the current session.
    is_unfit: bool,
    /// Whether a transaction lock has ended on a path with local waiters, whose status the driver
    /// must now check.
    has_freed: bool,
}

#[derive(Debug)]
struct Waiter {
    request: Arc<Request>,
    turn: oneshot::Sender<Result<Arc<Hold>, Error>>,
}

/// The state of a path on which a transaction holds or attempts a transaction lock.
#[derive(Debug, Default)]
#[cfg(any(feature = "postgres", feature = "mysql"))]
struct Reserved {
    standby: Weak<Standby>,
    holder: Option<Holder>,
}

/// The data that a transaction must find if it runs in the database that stores the locks.
#[derive(Debug)]
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) struct Expected {
    pub(crate) session: Uuid,
    pub(crate) ensemble: Ensemble,
    /// The ids of this session's entries on the path that are released but may still be on the
    /// server. The transaction ignores them.
    pub(crate) leaving: Vec<i64>,
}

/// A request that does not acquire a lock, together with the channel for its reply.
#[derive(Debug)]
pub(super) struct Errand {
    pub(super) question: Question,
    pub(super) answer: oneshot::Sender<Result<Vec<QueueEntry>, Error>>,
}

#[derive(Debug)]
pub(super) enum Question {
    Line(LockPath),
    /// Applies an amendment. The reply is an empty list.
    Amend(Amendment),
}

/// A weak reference from a queue entry to its hold. Never upgrade it while the state mutex is
/// locked, because dropping the last reference to a hold locks that mutex again.
#[derive(Clone, Debug)]
struct Holder {
    hold: Weak<Hold>,
    function: &'static str,
}

impl Table {
    pub(super) fn new(
        identity: Arc<str>,
        server: String,
        session: Uuid,
        validity: Arc<Lease>,
        ensemble: Ensemble,
    ) -> Arc<Self> {
        let state = State {
            lines: Lines::new(),
            errands: VecDeque::new(),
            validity,
            ensemble,
            answered: Tick::now(),
            trouble: None,
            is_closed: false,
            session,
            #[cfg(any(feature = "postgres", feature = "mysql"))]
            reservations: HashMap::new(),
            is_unfit: false,
            has_freed: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            news: Notify::new(),
            relay: Relay::default(),
            identity,
            server,
        })
    }

    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// Adds a waiter to the queue. If `once` is set, the waiter tries once and does not wait behind
    /// other entries.
    pub(super) fn wait(self: &Arc<Self>, request: Request, once: bool) -> Result<Waiting, Error> {
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        if !once {
            let earlier = self
                .lock()
                .reservations
                .get_mut(&request.path)
                .map(|reserved| std::mem::take(&mut reserved.standby));
            if let Some(earlier) = earlier.as_ref().and_then(Weak::upgrade) {
                earlier.join();
            }
        }
        let request = Arc::new(request);
        let asked = Tick::now();
        let mut state = self.lock();
        if state.is_closed {
            return Err(Error::Closed);
        }
        let path = &request.path;
        if once && !request.options.kind.is_shared() && state.lines.is_wanted(path) {
            let holder = state.holder(&self.identity, path);
            return Err(Error::Busy { path: path.clone(), waited: Duration::ZERO, holder });
        }
        let (sender, turn) = oneshot::channel();
        let waiter = Waiter { request: request.clone(), turn: sender };
        let options = request.options;
        let id = state.lines.wait(path, options.kind, once, options.function, waiter);
        drop(state);
        self.news.notify_one();
        Ok(Waiting { table: self.clone(), request, asked, once, id, turn: Some(turn) })
    }

    pub(super) fn ask(&self, question: Question) -> oneshot::Receiver<Result<Vec<QueueEntry>, Error>> {
        let (answer, answered) = oneshot::channel();
        let mut state = self.lock();
        if state.is_closed {
            let _ = answer.send(Err(Error::Closed));
            return answered;
        }
        state.errands.push_back(Errand { question, answer });
        drop(state);
        self.news.notify_one();
        answered
    }

    pub(super) fn next_errand(&self) -> Option<Errand> {
        self.lock().errands.pop_front()
    }

    pub(super) fn last_answer(&self) -> Tick {
        self.lock().answered
    }

    pub(super) fn unavailable(&self, waited: Duration) -> Error {
        self.lock().unavailable(&self.server, waited)
    }

    #[cfg(feature = "sqlx")]
    pub(super) fn ensemble(&self) -> Result<Ensemble, Error> {
        let state = self.lock();
        if state.is_closed { Err(Error::Closed) } else { Ok(state.ensemble) }
    }

    pub(super) fn leaving(&self) -> usize {
        self.lock().lines.leaving()
    }

    /// Reserves `path` for a transaction lock, unless a task of this process holds it or waits for
    /// it. Returns the data that the transaction must find in the database.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn reserve(&self, path: &LockPath) -> Option<Expected> {
        let mut state = self.lock();
        let may_try = !state.is_closed && !state.is_unfit && !state.lines.is_wanted(path);
        match state.reservations.entry(path.clone()) {
            Entry::Vacant(free) if may_try => free.insert(Reserved::default()),
            _ => return None,
        };
        Some(Expected {
            session: state.session,
            ensemble: state.ensemble,
            leaving: state.lines.leaving_from(path),
        })
    }

    /// Registers the standby wait of the call that has reserved `path`.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn keep_turn(&self, path: &LockPath, standby: &Arc<Standby>) {
        self.lock().reservations.entry(path.clone()).or_default().standby = Arc::downgrade(standby);
    }

    /// Registers the hold of a transaction lock, so that it is ended with all other holds if the
    /// lease runs out. Returns false if the lease has already run out.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn watch(&self, hold: &Arc<Hold>) -> bool {
        let mut state = self.lock();
        if let Some(reserved) = state.reservations.get_mut(hold.path()) {
            reserved.holder = Some(Holder { hold: Arc::downgrade(hold), function: hold.function() });
        }
        state.validity.verdict(Tick::now()).is_none()
    }

    /// Removes the reservation after the transaction has ended or has failed to get the lock.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn unreserve(&self, path: &LockPath) {
        let mut state = self.lock();
        state.reservations.remove(path);
        if state.lines.is_wanted(path) {
            state.has_freed = true;
            self.news.notify_one();
        }
    }

    /// Disables transaction locks if `session` is still the current session. A transaction calls
    /// this when it cannot confirm that it runs in the database that stores the locks.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn mark_unfit(&self, session: Uuid) {
        let mut state = self.lock();
        state.is_unfit |= state.session == session;
    }

    /// Returns whether an entry at the front of its queue waits for a transaction lock.
    pub(super) fn is_blocked(&self) -> bool {
        self.lock().lines.is_blocked()
    }

    /// Returns whether a transaction lock with local waiters has ended since the last call, and
    /// clears that flag.
    pub(super) fn take_freed(&self) -> bool {
        std::mem::take(&mut self.lock().has_freed)
    }

    /// Returns when the next batch is due: immediately, never, or at `gathered` if all pending work
    /// can be delayed.
    pub(super) fn next_news(&self, gathered: Tick) -> Tick {
        let state = self.lock();
        let may_wait = !state.has_freed && state.errands.is_empty();
        match (may_wait, state.lines.has_news()) {
            (true, false) => Tick::NEVER,
            (true, true) if state.lines.may_gather() => gathered,
            _ => Tick::from_nanos(0),
        }
    }

    pub(super) fn has_waiting_sharer(&self) -> bool {
        self.lock().lines.has_waiting_sharer()
    }

    /// Returns whether any entry of this process waits for another process or for a transaction
    /// lock.
    pub(super) fn is_waiting(&self) -> bool {
        self.lock().lines.is_waiting()
    }

    /// Returns whether this process has any queue entries, including those that are still being
    /// added or removed.
    pub(super) fn is_in_use(&self) -> bool {
        !self.lock().lines.is_empty()
    }

    /// See [`QueueState::next_batch`].
    pub(super) fn exchange(&self, joins: usize, looks: bool, census: bool) -> Exchange {
        self.lock().lines.exchange(joins, looks, census)
    }

    /// Applies a reply. Returns true if it granted the lock to an entry that had been waiting.
    pub(super) fn answered(self: &Arc<Self>, exchange: &Exchange, mut answer: Answer) -> bool {
        let mut untaken = Vec::new();
        let now = Tick::now();
        let mut state = self.lock();
        state.answered = now;
        state.trouble = None;
        let State { lines, validity, ensemble, .. } = &mut *state;
        if validity.verdict(now).is_some() {
            // The lease ran out before this reply arrived, so granting a lock would be unsafe. Keep
            // the entries waiting; a later reply reports their grants again.
            for standing in &mut answer.standings {
                if let Turn::Granted(_) = standing.turn {
                    standing.turn = Turn::Blocked;
                }
            }
        }
        let grant = self.grant(validity, *ensemble, &exchange.joins, &mut untaken);
        let outcome = lines.answered(now, exchange, answer, grant);
        drop(state);
        let line::Outcome { left, refused, lost, has_turn } = outcome;
        drop((left, untaken));
        for (Waiter { request, turn }, refusal) in refused {
            let error = match refusal {
                Refusal::Busy(holder) => {
                    Error::Busy { path: request.path.clone(), waited: Duration::ZERO, holder: Some(holder) }
                }
                Refusal::Disagrees(theirs) => other_permits(&request.path, theirs),
            };
            let _ = turn.send(Err(error));
        }
        end(&lost, LostReason::NodeGone);
        has_turn
    }

    /// Records that the batch in flight got no reply, so that its outcome is unknown.
    pub(super) fn unanswered(&self) {
        self.lock().lines.unanswered();
    }

    /// Handles a batch that the server rejected. If the batch added exactly one entry, the waiters
    /// of that entry get `error`. All other pending entries are sent again.
    pub(super) fn refused(&self, exchange: &Exchange, error: &Error) {
        let mut state = self.lock();
        let dismissed = match &exchange.joins[..] {
            [join] => state.lines.take_waiters(join.place),
            _ => Vec::new(),
        };
        state.lines.unanswered();
        drop(state);
        for Waiter { turn, .. } in dismissed {
            let _ = turn.send(Err(error.clone()));
        }
    }

    /// Records that the connection was lost, or that reconnecting failed.
    pub(super) fn cut_off(&self, error: Error) {
        let mut state = self.lock();
        state.validity.connected(false);
        state.trouble = Some(error);
    }

    pub(super) fn validity(&self) -> Arc<Lease> {
        self.lock().validity.clone()
    }

    /// Replaces an expired session with a new one. All holds end, and all waiters queue again.
    pub(super) fn start_anew(&self, session: Uuid, validity: Arc<Lease>, ensemble: Ensemble) {
        let mut state = self.lock();
        state.validity.end();
        state.validity = validity;
        state.session = session;
        state.is_unfit = false;
        state.ensemble = ensemble;
        let (mut holds, left) = state.lines.start_anew();
        holds.extend(state.holds_of_transactions());
        drop(state);
        end(&holds, LostReason::SessionExpired);
        drop(left);
    }

    /// Ends all holds of this process, although the session may still exist on the server.
    pub(super) fn revoke(&self, reason: LostReason) {
        let state = self.lock();
        let holds: Vec<_> = state.lines.holds().cloned().chain(state.holds_of_transactions()).collect();
        drop(state);
        end(&holds, reason);
    }

    /// Completes all pending releases without the server's confirmation. It is called once the
    /// session timeout has passed, because other processes can then remove the entries themselves.
    pub(super) fn end_releases(&self) {
        let done = self.lock().lines.take_done();
        drop(done);
    }

    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let waiters = state.lines.dismiss();
        let errands = std::mem::take(&mut state.errands);
        drop(state);
        drop(waiters);
        for errand in errands {
            let _ = errand.answer.send(Err(Error::Closed));
        }
        self.news.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Ends the remaining holds and completes all pending releases after the driver has stopped.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.validity.end();
        let (holds, left) = state.lines.start_anew();
        drop(state);
        end(&holds, LostReason::Closed);
        drop(left);
    }

    /// Returns a function that creates a hold and sends it to a waiter. A hold whose waiter has
    /// just left is pushed to `untaken`, because dropping it here would lock the state mutex again.
    /// `joins` lists the entries that the current batch added, which therefore did not have to
    /// wait.
    fn grant<'a>(
        self: &'a Arc<Self>,
        validity: &'a Arc<Lease>,
        ensemble: Ensemble,
        joins: &'a [Join],
        untaken: &'a mut Vec<Arc<Hold>>,
    ) -> impl line::Grant<Waiter, Holder> + 'a {
        move |path: &LockPath, granted: Granted, waiter: Waiter| {
            let Waiter { request, turn } = waiter;
            if turn.is_closed() {
                return None;
            }
            let grant = Grant {
                path: path.clone(),
                options: request.options,
                token: granted.token.fencing(ensemble, granted.handover),
                attempt: attempt(),
                validity: validity.clone(),
            };
            let number = granted.place;
            let has_waited = joins.first().is_none_or(|first| number < first.place);
            let hold = Hold::new(grant, Box::new(Place { table: self.clone(), number, has_waited }));
            request.granted(&hold);
            let noted = Holder { hold: Arc::downgrade(&hold), function: request.options.function };
            if let Err(Ok(hold)) = turn.send(Ok(hold)) {
                untaken.push(hold);
            }
            Some(noted)
        }
    }

    fn release(self: &Arc<Self>, number: i64, has_waited: bool, done: Done) {
        let mut untaken = Vec::new();
        let now = Tick::now();
        let mut state = self.lock();
        let State { lines, validity, ensemble, .. } = &mut *state;
        let may_pass = validity.verdict(now).is_none();
        let grant = self.grant(validity, *ensemble, &[], &mut untaken);
        let done = lines.released(now, number, done, may_pass, grant);
        drop(state);
        if has_waited {
            // This holder had to wait, so the path is contended. Send the release right away,
            // because another waiter probably needs it.
            self.relay.step(|| self.news.notify_one());
        } else {
            // Leave the release to the driver, which may combine it with the caller's next request.
            self.news.notify_one();
        }
        drop((done, untaken));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Ends the holds. The state mutex must not be locked, because ending a hold calls the wakers of
/// other tasks.
fn end(holds: &[Holder], reason: LostReason) {
    for hold in holds.iter().filter_map(|holder| holder.hold.upgrade()) {
        hold.end(reason);
    }
}

impl State {
    /// Returns the holds of transaction locks, which have no queue entry.
    fn holds_of_transactions(&self) -> Vec<Holder> {
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        return self.reservations.values().filter_map(|reserved| reserved.holder.clone()).collect();
        #[cfg(not(any(feature = "postgres", feature = "mysql")))]
        Vec::new()
    }

    fn unavailable(&self, server: &str, waited: Duration) -> Error {
        let source = match &self.trouble {
            Some(Error::Unavailable { source, .. }) => source.clone(),
            trouble => trouble.clone().map(Cause::new),
        };
        Error::Unavailable { servers: server.to_owned(), waited, source }
    }

    fn holder(&self, identity: &str, path: &LockPath) -> Option<String> {
        let own = self.lines.hold(path);
        own.map(|hold| format!("{identity} in {}", hold.function)).or_else(|| self.lines.other_holder(path))
    }
}

/// The handle through which a hold releases or downgrades its queue entry.
#[derive(Debug)]
struct Place {
    table: Arc<Table>,
    number: i64,
    has_waited: bool,
}

impl Contender for Place {
    fn release(self: Box<Self>, done: Done) {
        self.table.release(self.number, self.has_waited, done);
    }

    fn downgrade(&mut self) -> BoxFuture<Result<(), Error>> {
        let (table, place) = (self.table.clone(), self.number);
        Box::pin(async move {
            table.lock().lines.downgrade(place);
            let answer = table.ask(Question::Amend(Amendment::Downgrade { place })).await;
            answer.unwrap_or(Err(Error::Closed)).map(drop)
        })
    }
}

/// A caller's wait for a lock. Dropping it removes the caller from the queue.
pub(super) struct Waiting {
    table: Arc<Table>,
    request: Arc<Request>,
    asked: Tick,
    once: bool,
    id: u64,
    /// Receives the grant or the error. It is `None` once the result has been taken.
    turn: Option<oneshot::Receiver<Result<Arc<Hold>, Error>>>,
}

impl Waiting {
    /// Waits for the grant. This method is cancel safe.
    pub(super) async fn turn(&mut self) -> Result<Arc<Hold>, Error> {
        let Some(turn) = &mut self.turn else { return std::future::pending().await };
        let came = turn.await;
        self.turn = None;
        came.unwrap_or(Err(Error::Closed))
    }

    /// Leaves the queue because the deadline has passed. Returns the hold if it was granted at the
    /// last moment.
    pub(super) fn time_is_over(mut self) -> Result<Arc<Hold>, Error> {
        let (came, error) = self.give_up();
        came.unwrap_or(Err(error))
    }

    fn give_up(&mut self) -> (Option<Result<Arc<Hold>, Error>>, Error) {
        let Some(mut turn) = self.turn.take() else { return (None, Error::Closed) };
        let (path, waited) = (self.request.path.clone(), self.asked.elapsed());
        let mut state = self.table.lock();
        turn.close();
        if let Ok(came) = turn.try_recv() {
            return (Some(came), Error::Closed);
        }
        // A call that tries only once gets `Busy` from the server's reply. If it times out here, no
        // reply arrived, so the lock is not known to be held.
        let is_silent = self.once || state.answered < self.asked && waited >= SILENCE;
        let error = if !state.lines.is_in_line(self.id) && (is_silent || state.trouble.is_some()) {
            state.unavailable(&self.table.server, waited)
        } else {
            Error::Busy { path, waited, holder: state.holder(&self.table.identity, &self.request.path) }
        };
        state.lines.give_up(self.id);
        drop(state);
        self.table.news.notify_one();
        (None, error)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // If the lock was granted in the meantime, dropping the hold releases it.
        drop(self.give_up());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::LockOptions;

    #[tokio::test]
    async fn g03_one_try_is_busy_only_where_the_server_says_so() {
        let validity = Lease::unlimited();
        let table =
            Table::new("a tester".into(), "a server".to_owned(), Uuid::nil(), validity, Ensemble::MEMORY);
        let path = LockPath::new("/a").unwrap();
        let options =
            LockOptions { kind: crate::kind::Kind::Fair, timeout: None, wait: None, function: "test" };
        let request = Request { path, options, wait_until: Tick::now(), overseer: None };
        let waiting = table.wait(request, true).unwrap();
        // The server replies to another batch, which says nothing about this waiter.
        table.answered(&Exchange::default(), Answer::default());
        let outcome = waiting.time_is_over();
        assert!(matches!(outcome, Err(Error::Unavailable { .. })), "{outcome:?}");
    }
}
