//! This process's view of the server's queues: which entries it has or wants, which local task is
//! next, and what to send to the server.
//!
//! This file has the state and its queries. `batch` builds batches and applies replies, and
//! `handover` passes locks between local tasks in FIFO order (G9). Nothing here does I/O or reads a
//! clock, so the tests can run it against a simulated server.

mod exchange;
mod handover;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem,
};

pub(super) use self::exchange::{Outcome, Refusal};
use super::server::Token;
use crate::{background::clock::Tick, kind::Kind, path::LockPath};

/// The queue entries of this process. `W` is a waiter, `H` is the caller's handle to a hold, and
/// `D` is a value that is dropped to report that a release is complete.
#[derive(Debug)]
pub(super) struct Lines<W, H, D> {
    places: BTreeMap<i64, Place<W, H>>,
    paths: HashMap<LockPath, Ours>,
    /// Maps the id of each waiter to the id of its entry.
    waiting: HashMap<u64, i64>,
    last_place: i64,
    last_waiter: u64,
    /// The entries that have not been sent to the server yet.
    new: BTreeSet<i64>,
    /// The entries that the batch in flight adds.
    asked: BTreeSet<i64>,
    /// The paths whose first local waiting entry waits for another process or for a transaction
    /// lock.
    behind: BTreeSet<LockPath>,
    /// How many paths in `behind` still have to be checked, continuing after `last_checked`.
    to_look: usize,
    looked_at: Option<LockPath>,
    /// The paths on which readers or permits were just admitted, each with the number of following
    /// entries to check next.
    admitting: BTreeMap<LockPath, usize>,
    /// Whether the server may have entries of this session that are unknown here, so that a
    /// reconciliation is needed.
    is_in_doubt: bool,
    /// A lower bound for the ids of this session's entries on the server.
    oldest: i64,
    /// The entries that still have to be removed from the server.
    leaving: BTreeMap<i64, Leaving<D>>,
}

/// The ids of this process's entries on one path. Their order is also the order of their tickets.
#[derive(Debug, Default)]
struct Ours {
    held: BTreeSet<i64>,
    waiting: BTreeSet<i64>,
}

/// One entry in the queue of a path. A fair entry has one waiter, while all local unfair waiters of
/// a path share one entry.
#[derive(Debug)]
struct Place<W, H> {
    path: LockPath,
    kind: Kind,
    /// Whether the entry is abandoned if it does not get the lock immediately.
    once: bool,
    function: &'static str,
    waiters: VecDeque<(u64, W)>,
    stage: Stage<H>,
}

#[derive(Debug)]
enum Stage<H> {
    /// The server has not confirmed the entry yet.
    Joining,
    /// The entry waits in the server's queue. `ahead` is the ticket directly before it, and no
    /// entry can ever be inserted between the two.
    InLine { ticket: i64, ahead: Option<i64>, holder: String },
    /// One of the entry's waiters holds the lock.
    Held { ticket: i64, grant: Granted, first: Tick, hold: H },
}

#[derive(Debug)]
struct Leaving<D> {
    /// The path is unknown if the entry was left behind by a batch that got no reply.
    path: Option<LockPath>,
    done: Option<D>,
}

/// The parts of a hold's fencing token: the token that the server issued, and the number of
/// in-memory handovers since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Granted {
    pub(super) place: i64,
    pub(super) token: Token,
    pub(super) handover: u32,
}

/// A function that gives the lock to a waiter. It returns `None` if the waiter has already left.
pub(super) trait Grant<W, H>: FnMut(&LockPath, Granted, W) -> Option<H> {}
impl<W, H, F: FnMut(&LockPath, Granted, W) -> Option<H>> Grant<W, H> for F {}

impl<W, H, D> Lines<W, H, D> {
    pub(super) fn new() -> Self {
        Self {
            places: BTreeMap::new(),
            paths: HashMap::new(),
            waiting: HashMap::new(),
            last_place: 0,
            last_waiter: 0,
            new: BTreeSet::new(),
            asked: BTreeSet::new(),
            behind: BTreeSet::new(),
            to_look: 0,
            looked_at: None,
            admitting: BTreeMap::new(),
            is_in_doubt: false,
            oldest: 0,
            leaving: BTreeMap::new(),
        }
    }

    /// Adds a waiter and returns its id.
    pub(super) fn wait(
        &mut self,
        path: &LockPath,
        kind: Kind,
        once: bool,
        function: &'static str,
        waiter: W,
    ) -> u64 {
        self.last_waiter += 1;
        let id = self.last_waiter;
        // All unfair waiters of this process share one entry per path.
        let is_common = |place: &Place<W, H>| place.kind == Kind::Unfair && !place.once;
        if kind == Kind::Unfair
            && !once
            && let Some(Ours { held, waiting }) = self.paths.get(path)
            && let Some(&number) =
                held.iter().chain(waiting).find(|number| self.places.get(number).is_some_and(is_common))
            && let Some(place) = self.places.get_mut(&number)
        {
            place.waiters.push_back((id, waiter));
            self.waiting.insert(id, number);
            return id;
        }
        let waiters = VecDeque::from([(id, waiter)]);
        self.add(Place { path: path.clone(), kind, once, function, waiters, stage: Stage::Joining });
        id
    }

    /// Returns the first hold that this process has on the path.
    pub(super) fn hold(&self, path: &LockPath) -> Option<&H> {
        match &self.holder(path)?.stage {
            Stage::Held { hold, .. } => Some(hold),
            Stage::Joining | Stage::InLine { .. } => None,
        }
    }

    /// Returns whether a task of this process holds the path or waits for it.
    pub(super) fn is_wanted(&self, path: &LockPath) -> bool {
        self.paths.contains_key(path)
    }

    /// Returns the ids of the released entries on the path that may still be on the server.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(super) fn leaving_from(&self, path: &LockPath) -> Vec<i64> {
        let is_there = |(_, leaving): &(&i64, &Leaving<D>)| leaving.path.as_ref() == Some(path);
        self.leaving.iter().filter(is_there).map(|(number, _)| *number).collect()
    }

    /// Returns the holder of the path, as the server last described it to a local waiter.
    pub(super) fn other_holder(&self, path: &LockPath) -> Option<String> {
        match &self.first(path)?.1.stage {
            Stage::InLine { holder, .. } => Some(holder.clone()),
            Stage::Joining | Stage::Held { .. } => None,
        }
    }

    /// Returns whether the server has confirmed the entry of this waiter.
    pub(super) fn is_in_line(&self, waiter: u64) -> bool {
        let place = self.waiting.get(&waiter).and_then(|number| self.places.get(number));
        place.is_some_and(|place| !matches!(place.stage, Stage::Joining))
    }

    /// Removes the waiter if it is still waiting, and its entry if nothing else uses that entry.
    pub(super) fn give_up(&mut self, waiter: u64) {
        let Some(number) = self.waiting.remove(&waiter) else { return };
        let Some(place) = self.places.get_mut(&number) else { return };
        if let Ok(index) = place.waiters.binary_search_by_key(&waiter, |(id, _)| *id) {
            place.waiters.remove(index);
        }
        if place.waiters.is_empty() && !matches!(place.stage, Stage::Held { .. }) {
            self.leave(number);
        }
    }

    /// Returns whether there is anything to send to the server.
    pub(super) fn has_news(&self) -> bool {
        !self.new.is_empty() || !self.leaving.is_empty() || self.to_look > 0 || !self.admitting.is_empty()
    }

    /// Returns whether any entry waits for another process or for a transaction lock.
    pub(super) fn is_waiting(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Returns whether an entry at the front of its queue waits for a transaction lock.
    pub(super) fn is_blocked(&self) -> bool {
        let is_first = |path| {
            self.first(path)
                .is_some_and(|(_, place)| matches!(place.stage, Stage::InLine { ahead: None, .. }))
        };
        self.behind.iter().any(is_first)
    }

    /// Returns whether the first waiting entry of any path in `behind` is a reader or a permit.
    pub(super) fn has_waiting_sharer(&self) -> bool {
        self.behind.iter().any(|path| self.first(path).is_some_and(|(_, place)| place.kind.is_shared()))
    }

    /// Returns whether this process has no entries, not even ones that are still being added or
    /// removed.
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty() && self.leaving.is_empty()
    }

    /// Returns the number of entries that still have to be removed from the server.
    pub(super) fn leaving(&self) -> usize {
        self.leaving.len()
    }

    /// Discards all entries because their session has ended, and queues their waiters again.
    /// Returns the holds that are lost and the completion handles of the pending releases.
    #[must_use = "they must not be dropped with anything locked"]
    pub(super) fn start_anew(&mut self) -> (Vec<H>, Vec<D>) {
        self.asked.clear();
        self.new.clear();
        let left = mem::take(&mut self.leaving).into_values().filter_map(|leaving| leaving.done).collect();
        let all = self.places.keys().copied().collect();
        (self.ask_again(all), left)
    }

    /// Takes the completion handles of all pending releases. Their entries remain scheduled for
    /// removal.
    #[must_use = "they must not be dropped with anything locked"]
    pub(super) fn take_done(&mut self) -> Vec<D> {
        self.leaving.values_mut().filter_map(|leaving| leaving.done.take()).collect()
    }

    /// Returns the holds of all entries.
    pub(super) fn holds(&self) -> impl Iterator<Item = &H> {
        self.places.values().filter_map(|place| match &place.stage {
            Stage::Held { hold, .. } => Some(hold),
            Stage::Joining | Stage::InLine { .. } => None,
        })
    }

    /// Removes and returns the waiters of one entry.
    #[must_use = "they must not be dropped with anything locked"]
    pub(super) fn take_waiters(&mut self, place: i64) -> Vec<W> {
        let waiters = self.places.get_mut(&place).map(|place| mem::take(&mut place.waiters));
        let mut taken = Vec::new();
        for (id, waiter) in waiters.into_iter().flatten() {
            self.waiting.remove(&id);
            taken.push(waiter);
        }
        taken
    }

    /// Removes and returns all waiters.
    #[must_use = "they must not be dropped with anything locked"]
    pub(super) fn dismiss(&mut self) -> Vec<W> {
        let mut dismissed = Vec::new();
        self.waiting.clear();
        let all: Vec<i64> = self.places.keys().copied().collect();
        for number in all {
            let Some(place) = self.places.get_mut(&number) else { continue };
            dismissed.extend(mem::take(&mut place.waiters).into_iter().map(|(_, waiter)| waiter));
            if !matches!(place.stage, Stage::Held { .. }) {
                self.leave(number);
            }
        }
        dismissed
    }

    /// Returns the first local entry on the path that does not hold the lock.
    fn first(&self, path: &LockPath) -> Option<(i64, &Place<W, H>)> {
        let number = self.paths.get(path)?.waiting.first()?;
        Some((*number, self.places.get(number)?))
    }

    fn holder(&self, path: &LockPath) -> Option<&Place<W, H>> {
        self.places.get(self.paths.get(path)?.held.first()?)
    }

    fn add(&mut self, place: Place<W, H>) {
        self.last_place += 1;
        let number = self.last_place;
        self.waiting.extend(place.waiters.iter().map(|(id, _)| (*id, number)));
        self.paths.entry(place.path.clone()).or_default().waiting.insert(number);
        self.new.insert(number);
        self.places.insert(number, place);
    }

    /// Discards entries that are missing from the server, or may be, and queues their waiters again
    /// under new ids. Returns the holds that these entries had.
    fn ask_again(&mut self, places: BTreeSet<i64>) -> Vec<H> {
        let mut holds = Vec::new();
        for number in places {
            let Some(place) = self.remove(number) else { continue };
            let Place { path, kind, once, function, waiters, stage } = place;
            if let Stage::Held { hold, .. } = stage {
                holds.push(hold);
            }
            if !waiters.is_empty() {
                self.add(Place { path, kind, once, function, waiters, stage: Stage::Joining });
            }
        }
        holds
    }

    /// Discards an entry that has no waiters left, and schedules its removal if it was already sent
    /// to the server.
    fn leave(&mut self, number: i64) {
        let is_new = self.new.contains(&number);
        if let Some(place) = self.remove(number)
            && !is_new
        {
            self.leaving.insert(number, Leaving { path: Some(place.path), done: None });
        }
    }

    fn remove(&mut self, number: i64) -> Option<Place<W, H>> {
        let place = self.places.remove(&number)?;
        self.new.remove(&number);
        if let Some(line) = self.paths.get_mut(&place.path) {
            line.held.remove(&number);
            line.waiting.remove(&number);
            let follower = line.waiting.range(number..).next().copied();
            if line.held.is_empty() && line.waiting.is_empty() {
                self.paths.remove(&place.path);
            }
            if let Stage::InLine { ticket: gone, ahead: before, .. } = place.stage
                && let Some(follower) = follower.and_then(|number| self.places.get_mut(&number))
                && let Stage::InLine { ahead, .. } = &mut follower.stage
                && *ahead == Some(gone)
            {
                *ahead = before;
            }
        }
        self.note(&place.path);
        Some(place)
    }

    /// Updates `behind` for the path. A path is in that set if its first local waiting entry
    /// depends on the server instead of a local holder.
    fn note(&mut self, path: &LockPath) {
        let waits = self.first(path).is_some_and(|(_, place)| {
            matches!(place.stage, Stage::InLine { .. })
                && self.holder(path).is_none_or(|held| held.kind.shares_with(place.kind))
        });
        if !waits {
            self.behind.remove(path);
        } else if !self.behind.contains(path) {
            self.behind.insert(path.clone());
        }
    }
}
