//! Decides when a parked call may ask for its lock. The methods take the time, so their tests never sleep.
//!
//! The stores do not report that a request has to wait for another holder. A call therefore counts as such a waiter
//! once a later request has been granted, or after [`ASKING_TIME`]. If an earlier call of this process still waits for
//! the same path, the call is a waiter from the start. With `permits`, that many earlier calls must be waiting.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::sync::oneshot;

use super::Front;
use crate::{background::clock::Tick, backlog::Backlog, path::LockPath};

/// The longest time for which a call without a grant occupies a slot.
pub(super) const ASKING_TIME: Duration = Duration::from_millis(100);

/// The limit on [`State::extra_slots`]. If the store has merely stalled, all those calls get their grants at once.
const MAX_EXTRA_SLOTS: usize = 256;

/// Completes when a parked call may ask for its lock.
pub(crate) type Turn = oneshot::Receiver<()>;

/// Parked calls get their turns in the order of these variants, and then in the order of their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The call continues work that has begun, as an inner call or a later attempt does.
    Begun,
    New,
}

pub(super) type Id = (Priority, u64);

/// The first path of a call, and the number of holders that this path admits at once.
pub(super) type Target = (LockPath, usize);

#[derive(Debug)]
pub(super) struct State {
    slots: usize,
    /// Each call that stays without a grant adds a slot, until any call gets a grant. Thousands of calls for locks
    /// that are all taken, or for a store that is down, would otherwise pass only slowly.
    extra_slots: usize,
    /// The number of calls that have their locks, and wait for a connection or use one.
    pub(super) holders: usize,
    /// The number of those holders that have [`Priority::Begun`].
    begun_holders: usize,
    /// The calls that occupy a slot while they ask for their locks, and the times of their turns, oldest first.
    asking: VecDeque<(Id, Tick)>,
    /// The paths that calls have been allowed to ask for, and have not got yet.
    paths: HashMap<LockPath, Wanted>,
    parked: BTreeMap<Id, Parked>,
    /// The length and the pace of `parked`.
    pub(super) backlog: Backlog,
    last_number: u64,
    /// Whether a task calls [`advance`](Self::advance) periodically.
    pub(super) has_timer: bool,
}

#[derive(Debug, Default)]
struct Wanted {
    calls: usize,
    /// A call that has got its turn, but has not asked yet, and the time of that turn. A later call that ran on
    /// another thread could overtake it (G9).
    waking: Option<(Id, Tick)>,
    front: Option<Arc<Front>>,
}

#[derive(Debug)]
struct Parked {
    target: Option<Target>,
    turn: oneshot::Sender<()>,
}

impl State {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            slots,
            extra_slots: 0,
            holders: 0,
            begun_holders: 0,
            asking: VecDeque::new(),
            paths: HashMap::new(),
            parked: BTreeMap::new(),
            backlog: Backlog::default(),
            last_number: 0,
            has_timer: false,
        }
    }

    pub(super) fn has_parked_calls(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Adds a call, and returns a [`Turn`] if it is parked.
    pub(super) fn enter(
        &mut self,
        priority: Priority,
        target: Option<Target>,
        now: Tick,
    ) -> (Id, Option<Turn>) {
        self.last_number += 1;
        let id = (priority, self.last_number);

        self.advance(now);
        let is_first = self.parked.first_key_value().is_none_or(|(first, _)| id < *first);
        if is_first && self.may_ask(priority, target.as_ref(), now) {
            self.admit(id, target, now, false);
            return (id, None);
        }

        let (turn, receiver) = oneshot::channel();
        self.parked.insert(id, Parked { target, turn });
        self.backlog.join(now);
        (id, Some(receiver))
    }

    /// Gives the first parked calls their turns, for as long as there are slots for them.
    pub(super) fn advance(&mut self, now: Tick) {
        while self.asking.pop_front_if(|(_, since)| now.since(*since) >= ASKING_TIME).is_some() {
            self.extra_slots = MAX_EXTRA_SLOTS.min(self.extra_slots + 1);
        }

        while let Some((&id, first)) = self.parked.first_key_value()
            && self.may_ask(id.0, first.target.as_ref(), now)
        {
            self.backlog.record_turn(now);
            self.unpark(id, now);
        }
    }

    fn may_ask(&self, priority: Priority, target: Option<&Target>, now: Tick) -> bool {
        if let Some((path, at_once)) = target
            && let Some(wanted) = self.paths.get(path)
        {
            if wanted.waking.is_some_and(|(_, since)| now.since(since) < ASKING_TIME) {
                return false;
            }
            if wanted.calls >= *at_once {
                return true;
            }
        }

        // The waiters of crowded paths can keep all slots occupied for long, so work that has begun ignores new calls.
        let (holders, asking) = match priority {
            Priority::New => (self.holders, self.asking.len()),
            Priority::Begun => {
                (self.begun_holders, self.asking.iter().filter(|((other, _), _)| *other == priority).count())
            }
        };
        holders < self.slots && holders + asking < self.slots + self.extra_slots
    }

    /// Gives a call its turn, unless it has already had it.
    pub(super) fn unpark(&mut self, id: Id, now: Tick) {
        let Some(Parked { target, turn }) = self.parked.remove(&id) else { return };
        self.backlog.leave();
        self.admit(id, target, now, true);
        let _ = turn.send(());
    }

    fn admit(&mut self, id: Id, target: Option<Target>, now: Tick, was_parked: bool) {
        if let Some((path, at_once)) = target {
            let wanted = self.paths.entry(path).or_default();
            wanted.calls += 1;
            wanted.waking = was_parked.then_some((id, now));
            if wanted.calls > at_once {
                return;
            }
        }
        self.asking.push_back((id, now));
    }

    pub(super) fn on_asked(&mut self, id: Id, path: Option<&LockPath>) {
        if let Some(wanted) = path.and_then(|path| self.paths.get_mut(path)) {
            wanted.waking.take_if(|(waking, _)| *waking == id);
        }
    }

    pub(super) fn front(&mut self, path: &LockPath, new: impl FnOnce() -> Front) -> Option<Arc<Front>> {
        Some(self.paths.get_mut(path)?.front.get_or_insert_with(|| Arc::new(new())).clone())
    }

    /// Records that a call has stopped asking, and returns the front of the path's remaining waiters. The caller counts
    /// the call as a holder.
    pub(super) fn on_grant(&mut self, id: Id, path: Option<&LockPath>, has_lock: bool) -> Option<Arc<Front>> {
        // A transaction without a lock has not asked the store, so it proves nothing about the earlier requests.
        if has_lock {
            let overtaken = self.position(id).unwrap_or(0);
            self.asking.drain(..overtaken);
            self.extra_slots = 0;
        }
        self.stop_asking(id, path)
    }

    pub(super) fn add_holder(&mut self, (priority, _): Id) {
        self.holders += 1;
        self.begun_holders += usize::from(priority == Priority::Begun);
    }

    pub(super) fn remove_holder(&mut self, (priority, _): Id) {
        self.holders -= 1;
        self.begun_holders -= usize::from(priority == Priority::Begun);
    }

    /// Removes a call that has ended without a grant.
    pub(super) fn withdraw(&mut self, id: Id, path: Option<&LockPath>) {
        if self.parked.remove(&id).is_some() {
            self.backlog.leave();
        } else {
            self.extra_slots = self.extra_slots.saturating_sub(1);
            self.stop_asking(id, path);
        }
    }

    fn stop_asking(&mut self, id: Id, path: Option<&LockPath>) -> Option<Arc<Front>> {
        if let Some(position) = self.position(id) {
            self.asking.remove(position);
        }
        self.on_asked(id, path);

        let path = path?;
        let wanted = self.paths.get_mut(path)?;
        wanted.calls -= 1;
        if wanted.calls > 0 {
            return wanted.front.clone();
        }
        self.paths.remove(path);
        None
    }

    fn position(&self, id: Id) -> Option<usize> {
        self.asking.iter().position(|(asking, _)| *asking == id)
    }
}
