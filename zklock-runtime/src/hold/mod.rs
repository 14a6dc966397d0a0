//! One grant, and what may become of it.

mod change;
mod commit;
mod downgrade;
mod lease;
mod place;
pub(crate) mod reaper;
mod several;
mod state;
#[cfg(test)]
#[cfg(feature = "sqlx")]
mod tests;
mod work;

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::Notify;
use uuid::Uuid;

#[cfg(feature = "sqlx")]
pub(crate) use self::work::Attached;
pub(crate) use self::work::{Stop, Unstoppable};
pub(crate) use self::{
    change::Change,
    lease::Lease,
    place::{Contender, Done, Register},
    state::State,
};
use self::{
    place::Place,
    several::Parents,
    state::{Refusal, Word},
    work::{Open, Work},
};
use crate::{
    background::clock::{Clock, Tick},
    error::{Error, LostReason},
    kind::Kind,
    options::LockOptions,
    path::LockPath,
    token::FencingToken,
};

/// One grant of one path, from the moment the backend gives it until its contender is gone.
///
/// The backend, the guard, the reaper and the transaction all look at this one object; whoever comes first takes
/// the step, and each step can be taken once.
pub(crate) struct Hold {
    id: u64,
    path: LockPath,
    /// Packed. A downgrade changes it.
    kind: AtomicU32,
    function: &'static str,
    token: FencingToken,
    attempt: Uuid,
    since: Tick,
    deadline: AtomicU64,
    /// Where its overseer finds it: for that one alone to read and write.
    due: AtomicU64,
    state: Word,
    /// The code of the reason for which it is to end as soon as no nested COMMIT is on its way any more; else zero.
    late: AtomicU8,
    /// This hold's own COMMIT was started, and those that it is nested in know of it.
    has_commit: AtomicBool,
    /// How many bodies run under it that can be stopped: without one, somebody just keeps the guard.
    bodies: AtomicU32,
    /// Wakes whoever must stop when the hold ends, and whoever waits for the contender to be gone. Made by the first who
    /// waits, and that of the grant itself, whichever entry into it this is: see [`notify`](Self::notify).
    changed: OnceLock<Arc<Notify>>,
    is_waited_for: AtomicBool,
    gone: AtomicBool,
    slot: Mutex<Slot>,
    parents: Parents,
}

/// What a backend says of a grant; one without sessions has no validity.
pub(crate) struct Grant<V = Arc<Lease>> {
    pub(crate) path: LockPath,
    pub(crate) options: LockOptions,
    pub(crate) token: FencingToken,
    /// Names this grant in the fence row and in logs.
    pub(crate) attempt: Uuid,
    pub(crate) lease: V,
}

/// Sees to it that what ended is let go within the grace time.
pub(crate) trait Overseer: Send + Sync + fmt::Debug {
    /// The hold was granted, and is on its way to a caller that may be long in taking it, or be gone. It is not kept
    /// from being dropped, which gives it back.
    fn granted(&self, hold: &Arc<Hold>);
    /// The hold ended, or was released with its transaction still open: it must be let go within the grace time.
    fn ending(&self, hold: &Arc<Hold>);
    /// The deadline was moved.
    fn moved(&self, hold: &Arc<Hold>);
    /// The contender is being taken away, nothing is left to watch.
    fn let_go(&self, hold: &Hold);
}

struct Slot {
    /// None of a nested hold, and of one that has been told to go.
    place: Option<Place>,
    /// None before it is known, where the place knows it, and when nothing is left to watch.
    overseer: Option<Arc<dyn Overseer>>,
    /// Made when there is some: most holds have none.
    work: Option<Box<Work>>,
}

impl Hold {
    /// A hold whose contender is `contender`.
    #[cfg_attr(
        not(any(feature = "zookeeper", feature = "sqlx", feature = "redis")),
        expect(dead_code, reason = "memory has read the clock already")
    )]
    pub(crate) fn new(grant: Grant, contender: Box<dyn Contender>) -> Arc<Self> {
        let Grant { path, options, token, attempt, lease } = grant;
        let grant = Grant { path, options, token, attempt, lease: Some(lease) };
        Arc::new(Self::granted(Tick::now(), grant, Place::Contender(contender)))
    }

    /// A hold of a backend without sessions, which has just looked at the clock.
    pub(crate) fn registered(
        now: Tick,
        grant: Grant<Option<Arc<Lease>>>,
        register: Arc<dyn Register>,
    ) -> Arc<Self> {
        Arc::new(Self::granted(now, grant, Place::Registered(register)))
    }

    fn granted(now: Tick, grant: Grant<Option<Arc<Lease>>>, place: Place) -> Self {
        let deadline = grant.options.timeout.map_or(Tick::NEVER, |timeout| now + timeout);
        let slot = Slot { place: Some(place), overseer: None, work: None };
        let Grant { path, options, token, attempt, lease } = grant;
        let grant = Grant { path, options, token, attempt, lease: Parents::None(lease) };
        Self::build(grant, now, deadline, slot)
    }

    /// The same grant entered again by the task that has it: no contender of its own, and never longer than the
    /// outer one.
    pub(crate) fn nested(outer: &Arc<Self>, options: LockOptions) -> Arc<Self> {
        if let parts @ [_, ..] = outer.joint() {
            let parts: Vec<_> = parts.iter().map(|part| Self::nested(part, options)).collect();
            return Self::several(&parts);
        }
        let now = outer.clock().now();
        let own = options.timeout.map_or(Tick::NEVER, |timeout| now + timeout);
        let grant = Grant {
            path: outer.path.clone(),
            options,
            token: outer.token,
            attempt: outer.attempt,
            lease: Parents::Again(outer.clone()),
        };
        let slot = Slot { place: None, overseer: outer.overseer(), work: None };
        Arc::new(Self::build(grant, now, own.min(outer.deadline()), slot))
    }

    fn build(grant: Grant<Parents>, since: Tick, deadline: Tick, slot: Slot) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(1);
        let Grant { path, options, token, attempt, lease: parents } = grant;
        Self {
            id: IDS.fetch_add(1, Ordering::Relaxed),
            path,
            kind: AtomicU32::new(options.kind.pack()),
            function: options.function,
            token,
            attempt,
            since,
            deadline: AtomicU64::new(deadline.as_nanos()),
            due: AtomicU64::new(NOWHERE.as_nanos()),
            state: Word::held(),
            late: AtomicU8::new(0),
            has_commit: AtomicBool::new(false),
            bodies: AtomicU32::new(0),
            changed: OnceLock::new(),
            is_waited_for: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            slot: Mutex::new(slot),
            parents,
        }
    }

    pub(crate) fn oversee(&self, overseer: Arc<dyn Overseer>) {
        // A hold has one overseer: a second one would be told of what the first already sees to.
        self.slot().overseer.get_or_insert(overseer);
    }

    /// Whether somebody is told of its end.
    pub(crate) fn is_overseen(&self) -> bool {
        self.slot().overseer().is_some()
    }

    /// Not to be told anything with the slot locked: it may look into it.
    fn overseer(&self) -> Option<Arc<dyn Overseer>> {
        self.slot().overseer().cloned()
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The id of the grant itself, whichever entry into it this is.
    pub(crate) fn root_id(&self) -> u64 {
        self.root().id
    }

    /// That of the first path, where there are several.
    fn root(&self) -> &Self {
        let mut root = self;
        while let Some(parent) = root.parents().first() {
            root = parent;
        }
        root
    }

    /// Whether the path stays locked when this is given back: by the hold that it is nested in, or for a transaction around
    /// that, which a nested one then outlasts.
    pub(crate) fn leaves_path_locked(&self) -> bool {
        let root = self.root();
        (self.is_nested() && root.state() != State::Released) || root.is_needed_outside()
    }

    /// Where its overseer has it in its queue.
    pub(crate) fn due(&self) -> Option<Tick> {
        let due = Tick::from_nanos(self.due.load(Ordering::Relaxed));
        (due != NOWHERE).then_some(due)
    }

    pub(crate) fn set_due(&self, due: Option<Tick>) {
        self.due.store(due.unwrap_or(NOWHERE).as_nanos(), Ordering::Relaxed);
    }

    pub(crate) fn path(&self) -> &LockPath {
        &self.path
    }

    /// What its fence row is keyed by: the path as all processes on all chroots would write it. Not kept, since most holds
    /// have no transaction.
    #[cfg(any(feature = "sqlx", test))]
    pub(crate) fn fence_key(&self) -> String {
        let chroot = self.lease().map_or("", Lease::chroot);
        format!("{chroot}{}", self.path)
    }

    pub(crate) fn function(&self) -> &'static str {
        self.function
    }

    pub(crate) fn kind(&self) -> Kind {
        Kind::unpack(self.kind.load(Ordering::SeqCst))
    }

    pub(crate) fn token(&self) -> FencingToken {
        self.token
    }

    pub(crate) fn attempt(&self) -> Uuid {
        self.attempt
    }

    pub(crate) fn since(&self) -> Tick {
        self.since
    }

    pub(crate) fn held_for(&self) -> Duration {
        self.clock().elapsed(self.since)
    }

    /// How long it may still be held; `None` without a limit.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let deadline = self.deadline();
        (deadline != Tick::NEVER).then(|| deadline.since(self.clock().now()))
    }

    /// The clock of its `Locks`. It is kept in the validity, so that a hold is no larger for it.
    pub(crate) fn clock(&self) -> &Clock {
        self.lease().map_or(&Clock::System, Lease::clock)
    }

    pub(crate) fn deadline(&self) -> Tick {
        let own = Tick::from_nanos(self.deadline.load(Ordering::Acquire));
        self.joint().iter().map(|part| part.deadline()).fold(own, Tick::min)
    }

    /// When what it is nested in ends, and it with that.
    fn outer_deadline(&self) -> Tick {
        self.parents().iter().map(|parent| parent.deadline()).min().unwrap_or(Tick::NEVER)
    }

    pub(crate) fn is_nested(&self) -> bool {
        !self.parents().is_empty()
    }

    fn lease(&self) -> Option<&Lease> {
        if let Parents::None(lease) = &self.root().parents { lease.as_deref() } else { None }
    }

    fn parents(&self) -> &[Arc<Self>] {
        self.parents.as_slice()
    }

    pub(crate) fn has_body(&self) -> bool {
        self.bodies.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn body_begins(&self) {
        self.bodies.fetch_add(1, Ordering::Relaxed);
        self.joint().iter().for_each(|part| part.body_begins());
    }

    pub(crate) fn body_ends(&self) {
        self.bodies.fetch_sub(1, Ordering::Relaxed);
        self.joint().iter().for_each(|part| part.body_ends());
    }

    pub(crate) fn state(&self) -> State {
        self.state.state()
    }

    /// Whether a COMMIT is on its way, of this hold or of one that is nested in it or in a part of it.
    pub(crate) fn is_committing(&self) -> bool {
        self.state() == State::Committing || self.joint().iter().any(|part| part.is_committing())
    }

    /// `Ok` while held, else why not. A clock that has passed counts although nobody has acted on it yet, and is
    /// then acted on here.
    pub(crate) fn check(self: &Arc<Self>) -> Result<(), LostReason> {
        self.status().inspect_err(|&reason| {
            self.end(reason);
        })
    }

    pub(crate) fn status(&self) -> Result<(), LostReason> {
        if self.state() == State::Released {
            return Err(LostReason::Released);
        }
        self.over_by_itself().map_or(Ok(()), Err)?;
        let over = |parent: &Arc<Self>| if parent.is_kept() { parent.loss() } else { parent.status().err() };
        self.parents().iter().find_map(over).map_or(Ok(()), Err)
    }

    /// Given back within a transaction that goes on, and kept for it: what was done under it is a part of that. It can be
    /// entered again from there.
    pub(crate) fn is_kept(&self) -> bool {
        self.state() == State::Released && self.is_needed_outside()
    }

    /// What was done under it is a part of a transaction around it, and that goes on.
    fn is_needed_outside(&self) -> bool {
        // Not to be looked at, nor dropped, with the slot locked.
        let outside: Vec<_> =
            self.slot().transactions().iter().filter_map(|open| open.joined.as_ref()?.upgrade()).collect();
        outside.iter().any(|hold| {
            matches!(hold.state(), State::Held | State::Committing) && !hold.root().has_left_queue()
        })
    }

    /// Why the lock is not ours any more, if so, for a COMMIT that was begun: that its caller is gone, and the guard with
    /// it, does not take the lock away while it is on its way.
    pub(crate) fn loss(&self) -> Option<LostReason> {
        self.over_by_itself().or_else(|| self.parents().iter().find_map(|parent| parent.loss()))
    }

    fn over_by_itself(&self) -> Option<LostReason> {
        if let State::Ended(reason) = self.state() {
            return Some(reason);
        }
        if self.is_writer_in_reader() {
            return Some(LostReason::Released);
        }
        let now = self.clock().now();
        let late = || (now >= self.deadline()).then_some(LostReason::Overrun);
        self.lease().and_then(|lease| lease.verdict(now)).or_else(late)
    }

    /// The connection to the server is known to be down.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.lease().is_some_and(|lease| !lease.is_connected())
            || self.parents().iter().any(|parent| parent.is_disconnected())
    }

    /// The holds that this one is nested in, each before those that it is nested in itself.
    fn outer(&self) -> Vec<&Arc<Self>> {
        self.parents().iter().flat_map(|parent| std::iter::once(parent).chain(parent.outer())).collect()
    }

    /// `Held -> Ended`, by whoever comes first. False when it was not there to be taken: already ended, released,
    /// or committing. One in which a nested COMMIT is on its way ends right after that.
    pub(crate) fn end(self: &Arc<Self>, reason: LostReason) -> bool {
        while let Err(refusal) = self.state.end(reason) {
            if refusal != Refusal::Committing {
                return false;
            }
            self.late.store(State::Ended(reason).code(), Ordering::SeqCst);
            // Looked at after it is noted: else the last COMMIT could be over in between, and nobody would act.
            if self.state.is_committing_inside() {
                return false;
            }
        }
        self.has_ended();
        true
    }

    /// `Held -> Ended(Overrun)`, unless the deadline was moved or the hold taken meanwhile.
    pub(crate) fn overrun(self: &Arc<Self>) -> bool {
        let slot = self.slot();
        if self.clock().now() < self.deadline() || self.state.end(LostReason::Overrun).is_err() {
            return false;
        }
        drop(slot);
        self.has_ended();
        true
    }

    fn has_ended(self: &Arc<Self>) {
        self.notify();
        if let Some(overseer) = self.overseer() {
            overseer.ending(self);
        }
    }

    /// Moves the deadline to `after` from now. Refused when the hold is over, when a transaction runs (its own limits are
    /// set in the database already), and past the outer deadline of a nested hold.
    pub(crate) fn extend(self: &Arc<Self>, after: Duration) -> Result<(), Error> {
        self.check().map_err(|reason| self.error(reason))?;
        if self.slot().has_transactions() {
            return Err(Error::Config {
                reason: format!(
                    "the hold limit of lock \"{}\" cannot be moved inside a transaction, whose own limits are set \
                     already; give the annotation a longer `timeout`",
                    self.path()
                ),
            });
        }
        let deadline = self.clock().now() + after;
        for part in self.parts() {
            if let Some(outer) = part.parents().iter().find(|outer| outer.deadline() < deadline) {
                return Err(Error::Config {
                    reason: format!(
                        "lock \"{}\" was entered again inside of `{}`, which holds it for {:.1?} more, and no longer than that; \
                         extend it there first, or allow a longer `timeout` there",
                        part.path(),
                        outer.function(),
                        outer.remaining().unwrap_or(Duration::MAX)
                    ),
                });
            }
        }
        self.parts()
            .iter()
            .try_for_each(|part| part.move_deadline(deadline))
            .map_err(|reason| self.error(reason))
    }

    fn move_deadline(self: &Arc<Self>, to: Tick) -> Result<(), LostReason> {
        {
            // With the slot locked, as `overrun` has it: a limit is either moved or has passed.
            let _slot = self.slot();
            self.status()?;
            self.deadline.store(to.as_nanos(), Ordering::Release);
        }
        if let Some(overseer) = self.overseer() {
            overseer.moved(self);
        }
        Ok(())
    }

    /// Gives the lock back, once its transaction (if any) has ended. Safe to call more than once.
    pub(crate) fn release(self: &Arc<Self>) {
        for from in [State::Held, State::Committing] {
            if self.state.step(from, State::Released).is_ok() {
                self.notify();
            }
        }
        let (going, waits) = {
            let mut slot = self.slot();
            match &mut slot.work {
                Some(work) if !work.transactions.is_empty() => {
                    work.release_wanted = true;
                    (None, slot.overseer().cloned())
                }
                _ => (Some(slot.go()), None),
            }
        };
        if let Some(overseer) = waits {
            overseer.ending(self);
        }
        if let Some(going) = going {
            self.let_go(going);
        }
        self.joint().iter().for_each(Self::release);
    }

    /// Gives the lock back whatever its transaction does: it is fenced off.
    pub(crate) fn force_release(self: &Arc<Self>) {
        // Nobody goes on under it for a nested COMMIT that has no answer yet.
        let reason = self.late().or_else(|| self.over_by_itself()).unwrap_or(LostReason::Released);
        if self.state.step(State::Held, State::Ended(reason)).is_ok() {
            self.notify();
        }
        let going = self.slot().go();
        self.let_go(going);
    }

    /// Whether the contender has been told to go, so that nothing is left to watch.
    pub(crate) fn has_left_queue(&self) -> bool {
        self.is_gone() || (!self.is_nested() && self.slot().place.is_none())
    }

    /// Whether the contender is gone.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::SeqCst) && self.joint().iter().all(|part| part.is_gone())
    }

    /// Why the hold, or one that it is nested in, is over, if somebody has acted on it: the clocks are not looked at.
    pub(crate) fn noted_end(&self) -> Option<LostReason> {
        self.over().or_else(|| self.outer_end())
    }

    fn outer_end(&self) -> Option<LostReason> {
        let end = |parent: &Arc<Self>| if parent.is_kept() { parent.outer_end() } else { parent.noted_end() };
        self.parents().iter().find_map(end)
    }

    fn over(&self) -> Option<LostReason> {
        match self.state() {
            State::Held if self.is_writer_in_reader() => Some(LostReason::Released),
            State::Held | State::Committing => None,
            State::Released => Some(LostReason::Released),
            State::Ended(reason) => Some(reason),
        }
    }

    /// What a caller is told when the hold ended for `reason`.
    pub(crate) fn error(&self, reason: LostReason) -> Error {
        let path = self.part_that_ended().path().clone();
        match reason {
            LostReason::Overrun => Error::Overrun { path, held: self.held_for(), rolled_back: false },
            reason => Error::Lost { path, reason, rolled_back: false },
        }
    }

    fn slot(&self) -> MutexGuard<'_, Slot> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// In no queue.
const NOWHERE: Tick = Tick::from_nanos(0);

/// A grant that nobody took, because its caller was gone when it came, is given back.
impl Drop for Hold {
    fn drop(&mut self) {
        let slot = self.slot.get_mut().unwrap_or_else(PoisonError::into_inner);
        let going = slot.go();
        if going.place.is_some()
            && let Some(overseer) = going.overseer()
        {
            overseer.let_go(self);
        }
        match going.place {
            Some(Place::Contender(contender)) => contender.release(Done(None)),
            Some(Place::Registered(register)) => register.take_out(self),
            None => {}
        }
    }
}

impl Slot {
    /// What is left to be told of the end.
    fn go(&mut self) -> Self {
        Self { place: self.place.take(), overseer: self.overseer.take(), work: None }
    }

    fn overseer(&self) -> Option<&Arc<dyn Overseer>> {
        self.overseer.as_ref().or_else(|| self.place.as_ref()?.overseer())
    }

    fn work(&mut self) -> &mut Work {
        self.work.get_or_insert_default()
    }

    fn transactions(&self) -> &[Open] {
        self.work.as_ref().map_or(&[], |work| &work.transactions)
    }

    fn has_transactions(&self) -> bool {
        !self.transactions().is_empty()
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hold")
            .field("path", &self.path)
            .field("token", &self.token)
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}
