//! Group commit on the client: what the tasks of a session want written while requests are on their way is gathered
//! and sent as one.
//!
//! A single wish is sent at once and alone, but for a delete that nobody waits for: it may be kept back for a moment
//! ([`Patience`]). Under load the round trip and the server's sync to disk are shared by all that came in meanwhile: one
//! request is on its way, and others go beside it only where somebody waits for a delete, or where [`MANY`] are waiting. A
//! multi is all or nothing: the wish that fails is taken out and answered, the rest is sent again, and what has failed to
//! travel in company twice goes alone.

mod patience;
mod plan;
mod single;

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use zookeeper_client as zk;

use self::{
    patience::Patience,
    plan::{Op, Plan},
};
use super::{
    answer::{Kind, kind},
    call::Call,
    session::Session,
    write::{Failure, Step, Write, Written},
};
use crate::{background::clock::Tick, error::LostReason};

/// Told of the outcome, on the thread that speaks with the server.
type Then = Box<dyn FnOnce(Result<Written, Failure>) + Send + Sync>;

struct Wish {
    write: Write,
    then: Then,
    /// The only one who has a use for it.
    caller: Option<Arc<Call>>,
    /// Likely to fail, and the company with it.
    is_risky: bool,
    /// How often it went down with others.
    failures: u8,
}

/// What is to be written on one session.
#[derive(Default)]
pub(super) struct Group(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: VecDeque<Wish>,
    /// How many senders there are.
    senders: usize,
    /// One of them has not looked yet.
    starting: bool,
    /// How many risky wishes go alone from here on, since one has spoiled a request.
    caution: u32,
    patience: Patience,
    /// Of how many wishes the last request was: who had them may be back for more.
    last: usize,
    /// The last request left contenders behind, which is not done twice in a row.
    has_left_some: bool,
    /// Nothing is written any more.
    is_over: bool,
}

/// So many requests on their way at most: while the server prepares one and writes another to its disk, the next one
/// travels.
const SENDERS: usize = 3;
/// So many wishes are worth a request beside the one on its way. Fewer are done sooner with the next one: the server syncs to
/// its disk for each.
pub(super) const MANY: usize = 128;
/// From so many on it is worth a moment to let all come who were answered together.
const CROWD: usize = 6;
/// That moment is over when nobody has come for so long,
const LULL: Duration = Duration::from_micros(20);
/// and in any case after this.
const LONGEST_GATHERING: Duration = Duration::from_micros(400);
/// Well below what a server takes (`jute.maxbuffer`, 1 MiB): the names in the answer count too.
const MOST_BYTES: usize = 128 * 1024;
const MOST_WISHES: usize = 256;
/// After how many failures in company a wish goes alone.
const PATIENCE: u8 = 2;
const CAUTION: u32 = 64;

impl Group {
    /// The session is over, and its thread may be about to end: who still waits for an answer gets it here.
    pub(super) fn end(&self) {
        let waiting = {
            let mut state = self.state();
            state.is_over = true;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Wish::fails_too_late);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Has it written, from any thread. `then` is told of the outcome on the thread that speaks with the server, or at once when
/// the session is over; it is dropped with that thread.
pub(super) fn write(
    session: &Arc<Session>,
    write: Write,
    is_risky: bool,
    then: impl FnOnce(Result<Written, Failure>) + Send + Sync + 'static,
) {
    push(session, Wish { write, then: Box::new(then), caller: None, is_risky, failures: 0 });
}

/// The same, unless the caller gives up before it is sent: else, after an outage, whoever comes would wait for the nodes of
/// all who came and went in the meantime.
pub(super) fn write_for(
    caller: &Arc<Call>,
    session: &Arc<Session>,
    write: Write,
    is_risky: bool,
    then: impl FnOnce(Result<Written, Failure>) + Send + Sync + 'static,
) {
    let caller = Some(caller.clone());
    push(session, Wish { write, then: Box::new(then), caller, is_risky, failures: 0 });
}

fn push(session: &Arc<Session>, wish: Wish) {
    let mut state = session.group.state();
    if state.is_over {
        drop(state);
        return wish.fails_too_late();
    }
    let is_awaited = wish.write.is_awaited();
    state.waiting.push_back(wish);
    if state.adds_sender(is_awaited) {
        drop(state);
        start(session);
    }
}

fn start(session: &Arc<Session>) {
    spawn(session, send_all(session.clone()));
}

/// A task that sends. Should it panic, nobody knows what became of its wishes, and no other would take its place: the session
/// ends, and its nodes with it.
pub(super) fn spawn(session: &Arc<Session>, task: impl Future<Output = ()> + Send + 'static) {
    let ends = EndsIfItPanics(session.clone());
    session.tasks.spawn(async move {
        let _ends = ends;
        task.await;
    });
}

struct EndsIfItPanics(Arc<Session>);

impl Drop for EndsIfItPanics {
    fn drop(&mut self) {
        if thread::panicking() {
            let session = self.0.clone();
            // Not from here: it wakes the holders, and if one of them panicked too, the process would be gone.
            self.0.tasks.spawn(async move { session.end(LostReason::SessionExpired) });
        }
    }
}

/// One sender: as long as there is something to be written.
async fn send_all(session: Arc<Session>) {
    loop {
        if session.group.state().last >= CROWD {
            gather(&session).await;
        }
        if session.group.state().is_patient() {
            let since = Tick::now();
            let is_joined = is_joined(&session).await;
            session.group.state().patience.learns(is_joined, since.elapsed());
        }
        let Next { company, alone, unwanted } = {
            let mut state = session.group.state();
            state.starting = false;
            if state.waiting.is_empty() || state.is_one_too_many() {
                state.senders -= 1;
                return;
            }
            let next = state.take();
            if state.adds_sender(false) {
                start(&session);
            }
            next
        };
        unwanted.into_iter().for_each(Wish::fails_unsent);
        for wish in alone {
            let sending = session.clone();
            spawn(&session, async move { send(&sending, vec![wish]).await });
        }
        if !company.is_empty() {
            send(&session, company).await;
        }
    }
}

/// Returns when nobody else comes, at once if nobody is there.
async fn gather(session: &Session) {
    let begun = Tick::now();
    let mut last = begun;
    let mut came = session.group.state().waiting.len();
    while came > 0 && last.elapsed() < LULL && begun.elapsed() < LONGEST_GATHERING {
        // They may want this very core.
        thread::yield_now();
        tokio::task::yield_now().await;
        let now = session.group.state().waiting.len();
        if now > came {
            came = now;
            last = Tick::now();
        }
    }
}

/// Whether something that is waited for comes to the deletes that are about to be sent.
async fn is_joined(session: &Session) -> bool {
    let until = Tick::now() + Patience::LONGEST;
    loop {
        if session.group.state().waiting.iter().any(|wish| wish.write.is_urgent()) {
            return true;
        }
        if Tick::now() >= until {
            return false;
        }
        // Whoever released the lock and is about to ask for the next may run on this very core, and get no further as long as
        // this thread has it.
        thread::yield_now();
        tokio::task::yield_now().await;
    }
}

/// What comes next.
#[derive(Default)]
struct Next {
    /// Sent as one request.
    company: Vec<Wish>,
    /// Sent besides it, each in one of its own.
    alone: Vec<Wish>,
    /// Not sent at all.
    unwanted: Vec<Wish>,
}

/// What goes before what, where others wait for a delete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    First,
    AsItCame,
    Left,
}

impl State {
    /// Whether another sender is to be started, which then counts. `is_awaited` if somebody waits for what has just come.
    fn adds_sender(&mut self, is_awaited: bool) -> bool {
        let most = if is_awaited { SENDERS } else { self.most_senders() };
        let adds = !self.starting && !self.waiting.is_empty() && self.senders < most;
        if adds {
            self.starting = true;
            self.senders += 1;
        }
        adds
    }

    fn most_senders(&self) -> usize {
        if self.waiting.len() >= MANY { SENDERS } else { 1 }
    }

    /// Whether a sender that has found something to send leaves it to the others.
    fn is_one_too_many(&self) -> bool {
        self.senders > self.most_senders() && !self.waiting.iter().any(|wish| wish.write.is_awaited())
    }

    /// Whether what is to be sent next is kept back for a moment. Who comes meanwhile starts no other sender.
    fn is_patient(&mut self) -> bool {
        if self.waiting.is_empty() || self.waiting.iter().any(|wish| wish.write.is_urgent()) {
            return false;
        }
        let is_worth_it = self.patience.is_worth_it();
        if is_worth_it {
            self.starting = true;
        } else {
            self.patience.passes();
        }
        is_worth_it
    }

    fn take(&mut self) -> Next {
        let left = if self.has_left_some { Vec::new() } else { self.puts_awaited_first() };
        self.has_left_some = !left.is_empty();
        let mut next = Next::default();
        let (mut bytes, mut taken) = (0, 0);
        while let Some(wish) = self.waiting.front() {
            if !wish.is_wanted() {
                next.unwanted.extend(self.waiting.pop_front());
                continue;
            }
            bytes += wish.write.size();
            taken += 1;
            if taken > 1 && (bytes > MOST_BYTES || taken > MOST_WISHES) {
                break;
            }
            let Some(wish) = self.waiting.pop_front() else { break };
            let is_cautious = wish.is_risky && self.caution > 0;
            if is_cautious {
                self.caution -= 1;
            }
            let is_alone = wish.failures >= PATIENCE || is_cautious;
            if is_alone { next.alone.push(wish) } else { next.company.push(wish) }
        }
        left.into_iter().rev().for_each(|wish| self.waiting.push_front(wish));
        self.last = next.company.len();
        next
    }

    /// Puts the deletes first in directories where others wait for one. Returns the contenders that are left for later.
    ///
    /// Whoever comes back to the lock that it has released stands behind those who wait for the delete, and would only make
    /// them wait for longer. Several who come back stay with it: were more requests made of them, fewer would stand next to
    /// each other, to pass the lock on in memory.
    fn puts_awaited_first(&mut self) -> Vec<Wish> {
        if self.waiting.len() < 2 {
            return Vec::new();
        }
        let awaited = self.waiting.iter().filter(|wish| wish.write.is_awaited());
        let mut comers: HashMap<&str, usize> =
            awaited.filter_map(|wish| wish.write.directory()).map(|directory| (directory, 0)).collect();
        if comers.is_empty() {
            return Vec::new();
        }
        let contenders = || self.waiting.iter().filter(|wish| !wish.write.is_delete());
        for directory in contenders().filter_map(|wish| wish.write.directory()) {
            comers.entry(directory).and_modify(|count| *count += 1);
        }
        let rank = |wish: &Wish| match wish.write.directory().and_then(|directory| comers.get(directory)) {
            Some(_) if wish.write.is_delete() => Rank::First,
            Some(1) => Rank::Left,
            Some(_) | None => Rank::AsItCame,
        };
        let ranks: Vec<Rank> = self.waiting.iter().map(rank).collect();
        let mut all: Vec<_> = ranks.into_iter().zip(std::mem::take(&mut self.waiting)).collect();
        all.sort_by_key(|(rank, _)| *rank);
        let left = all.split_off(all.partition_point(|(rank, _)| *rank < Rank::Left));
        self.waiting = all.into_iter().map(|(_, wish)| wish).collect();
        left.into_iter().map(|(_, wish)| wish).collect()
    }
}

impl Write {
    fn is_delete(&self) -> bool {
        matches!(self, Self::Delete { .. } | Self::DeleteLast { .. })
    }

    fn is_awaited(&self) -> bool {
        matches!(self, Self::Delete { is_awaited: true, .. })
    }

    /// That of a contender.
    fn directory(&self) -> Option<&str> {
        match self {
            Self::Contender { directory, .. } | Self::DeleteLast { directory, .. } => Some(directory),
            Self::Delete { path, .. } => path.rsplit_once('/').map(|(directory, _)| directory),
            Self::Plain { .. } => None,
        }
    }

    /// Somebody waits for it, here or elsewhere.
    fn is_urgent(&self) -> bool {
        !self.is_delete() || self.is_awaited()
    }

    /// About how long it is in a request and its answer.
    fn size(&self) -> usize {
        100 + match self {
            Self::Contender { directory, prefix, tag, .. } => {
                2 * directory.len() + 2 * prefix.len() + tag.len()
            }
            Self::Plain { path, tag, .. } => 3 * path.len() + tag.len(),
            Self::Delete { path, .. } => path.len(),
            Self::DeleteLast { path, directory } => path.len() + directory.len(),
        }
    }
}

/// Sends wishes as one request, and sees to what comes of it.
async fn send(session: &Arc<Session>, mut wishes: Vec<Wish>) {
    let sent = Tick::now();
    if let [wish] = &wishes[..]
        && let Some(answer) = session
            .answer(single::ask(session.client().ok(), session.config.acl, &wish.write))
            .await
            .unwrap_or_else(|| Some(Err(single::too_late())))
    {
        if answer.is_ok() {
            session.wrote(sent);
        }
        let Some(wish) = wishes.pop() else { return };
        return wish.answer(answer);
    }
    let plan = Plan::of(&wishes.iter().map(|wish| &wish.write).collect::<Vec<_>>());
    let answer = session.answer(ask(session, &wishes, &plan)).await;
    match answer.unwrap_or(Err((None, zk::Error::SessionExpired))) {
        Ok(written) => {
            session.wrote(sent);
            wishes.into_iter().zip(written).for_each(|(wish, written)| wish.answer(Ok(written)));
        }
        Err((op, error)) => fail(session, wishes, &plan, op, &error),
    }
}

/// The outcomes of all of them, or what failed: an operation, or the request as a whole.
async fn ask(
    session: &Session,
    wishes: &[Wish],
    plan: &Plan,
) -> Result<Vec<Written>, (Option<Op>, zk::Error)> {
    let client = session.client().map_err(|_| (None, zk::Error::SessionExpired))?;
    let mut writer = client.new_multi_writer();
    let write_of = |index: usize| wishes.get(index).map(|wish| &wish.write);
    for op in plan.ops() {
        op.add(write_of, plan, &mut writer, session.config.acl.acls()).map_err(|error| (Some(*op), error))?;
    }
    let results = writer.commit().await.map_err(|error| match error {
        zk::MultiWriteError::OperationFailed { index, source } => (plan.ops().get(index).copied(), source),
        zk::MultiWriteError::RequestFailed { source } => (None, source),
    })?;
    // If it is done, but not as it was asked for, each must look for its own.
    plan.read(results).ok_or((None, zk::Error::RuntimeInconsistent))
}

/// Answers those that failed, and has the others sent again.
fn fail(session: &Session, wishes: Vec<Wish>, plan: &Plan, op: Option<Op>, error: &zk::Error) {
    // A refusal of the request as a whole is for each to hear alone; a lost answer is everybody's, and a server that is
    // too busy for one request is not helped by many.
    let is_refused = kind(error) == Kind::Refusal && *error != zk::Error::Throttled;
    let is_for_all = wishes.len() == 1 || (op.is_none() && !is_refused);
    let step = op.map_or(Step::Node, Op::step);
    let mut again = Vec::new();
    let mut has_spoiled = false;
    for (index, mut wish) in wishes.into_iter().enumerate() {
        let place = plan.place(index);
        if is_for_all || op.is_some_and(|op| plan.fails_with(index, op, &wish.write, error)) {
            has_spoiled |= !is_for_all && wish.is_risky;
            wish.fails(step, error.clone(), place);
        } else {
            wish.failures = if op.is_none() { PATIENCE } else { wish.failures + 1 };
            again.push(wish);
        }
    }
    let mut state = session.group.state();
    if has_spoiled {
        state.caution = CAUTION;
    }
    if state.is_over {
        drop(state);
        return again.into_iter().for_each(Wish::fails_too_late);
    }
    for wish in again.into_iter().rev() {
        state.waiting.push_front(wish);
    }
}

impl Wish {
    fn is_wanted(&self) -> bool {
        self.caller.as_ref().is_none_or(|caller| !caller.outlet.is_over())
    }

    fn fails_unsent(self) {
        // As a server that does not take it: it is not to be looked for.
        self.fails(Step::Node, zk::Error::Throttled, 0);
    }

    /// Whoever is told may wake a caller whose waker panics: the others must be told, and the sender go on, all the same.
    fn answer(self, answer: Result<Written, Failure>) {
        let then = self.then;
        let _ = panic::catch_unwind(AssertUnwindSafe(move || then(answer)));
    }

    fn fails_too_late(self) {
        self.fails(Step::Node, zk::Error::SessionExpired, 0);
    }

    fn fails(self, step: Step, error: zk::Error, place: u16) {
        self.answer(Err(Failure { step, error, place }));
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("Group")
            .field("waiting", &state.waiting.len())
            .field("senders", &state.senders)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::write::Way, *};

    fn wish(write: Write) -> Wish {
        Wish { write, then: Box::new(drop), caller: None, is_risky: false, failures: 0 }
    }

    fn delete(path: &str, is_awaited: bool) -> Write {
        Write::Delete { path: path.into(), made_in: None, version: None, is_awaited }
    }

    fn create(path: &str) -> Write {
        Write::Plain { path: path.into(), tag: Vec::new(), unlike: None }
    }

    #[test]
    fn what_others_wait_for_goes_first_and_without_who_comes_back_to_it() {
        let sent = |writes: &[Write]| {
            let mut state = State { waiting: writes.iter().cloned().map(wish).collect(), ..State::default() };
            let mut requests = Vec::new();
            while !state.waiting.is_empty() {
                requests.push(state.take().company.into_iter().map(|wish| wish.write).collect::<Vec<_>>());
            }
            requests
        };
        let join = |directory: &str, prefix: &str| Write::Contender {
            directory: directory.into(),
            prefix: prefix.into(),
            tag: Vec::new(),
            way: Way::Joins,
        };
        let (back, other) = (join("/a", "1"), join("/b", "2"));
        let (awaited, elsewhere) = (delete("/a/1", true), delete("/b/0", false));
        let delete = delete("/a/0", false);
        let all = [back.clone(), delete.clone()];
        assert_eq!(sent(&all), [all], "nobody else waits");
        assert_eq!(
            sent(&[back.clone(), other.clone(), elsewhere.clone(), delete.clone(), awaited.clone()]),
            [vec![delete, awaited.clone(), other, elsewhere], vec![back.clone()]],
            "who waits for one may have to wait for all of them",
        );
        let several = [awaited.clone(), back.clone(), join("/a", "3")];
        assert_eq!(sent(&several), [several], "they come back together");
        // However many deletes come, it is not left twice.
        let mut state = State::default();
        let mut take = |writes: &[&Write]| {
            state.waiting.extend(writes.iter().map(|&write| wish(write.clone())));
            state.take().company.into_iter().map(|wish| wish.write).collect::<Vec<_>>()
        };
        assert_eq!(take(&[&back, &awaited]), std::slice::from_ref(&awaited));
        assert_eq!(take(&[&awaited]), [back, awaited]);
    }

    #[test]
    fn a_request_goes_beside_another_only_for_many_or_for_who_is_awaited() {
        let mut state = State::default();
        let comes = |state: &mut State, write: Write| {
            state.starting = false;
            let is_awaited = write.is_awaited();
            state.waiting.push_back(wish(write));
            state.adds_sender(is_awaited)
        };
        assert!(comes(&mut state, create("/a")));
        assert!(!comes(&mut state, delete("/b/0", false)), "they go with the next one");
        assert!(comes(&mut state, delete("/c/0", true)), "somebody waits for it");
        assert!(!state.adds_sender(true), "the one that starts takes all");
        assert!(!state.is_one_too_many(), "it has that to send");
        state.waiting.pop_back();
        assert!(state.is_one_too_many());
        let added = (0..MANY).filter(|number| comes(&mut state, create(&format!("/{number}")))).count();
        assert_eq!((added, state.senders), (1, SENDERS));
        assert!(!state.is_one_too_many());
    }

    #[test]
    fn who_panics_when_told_does_not_stop_the_sender() {
        let then = Box::new(|_| panic!("a waker that panics"));
        Wish { then, ..wish(delete("/a/0", false)) }.answer(Ok(Written::Gone));
    }

    /// Whoever sent something is back for more right when those who were answered release their locks.
    #[test]
    fn a_sender_is_patient_with_deletes_alone_and_nobody_starts_beside_it() {
        let mut state = State { senders: 1, ..State::default() };
        assert!(!state.is_patient(), "there is nothing to keep back");
        state.waiting.push_back(wish(delete("/a/0", false)));
        assert!(state.is_patient() && state.starting);
        state.starting = false;
        for other in [create("/b"), delete("/a/1", true)] {
            state.waiting.push_back(wish(other));
            assert!(!state.is_patient() && !state.starting, "somebody waits for it");
            state.waiting.truncate(1);
        }
        // In vain, so that it is tried only now and then.
        state.patience.learns(false, Duration::ZERO);
        let tries = (0..2 * Patience::TRIES).filter(|_| {
            let is_patient = state.is_patient();
            if is_patient {
                // Nor does it count who came while others had the core.
                state.patience.learns(true, Duration::from_millis(7));
            }
            is_patient
        });
        let tries = tries.count();
        assert_eq!(tries, 2);
    }
}
