//! The places that this process has in the lines of the server, or wants there: who is next among its tasks, and what is to
//! be asked. Without I/O.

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

/// `W` is a waiter, `H` is what the caller keeps of a hold, `D` is dropped when the place of a hold is gone from the server.
#[derive(Debug)]
pub(super) struct Lines<W, H, D> {
    places: BTreeMap<i64, Place<W, H>>,
    paths: HashMap<LockPath, Ours>,
    /// Where each waiter stands.
    waiting: HashMap<u64, i64>,
    last_place: i64,
    last_waiter: u64,
    /// Places that nobody has asked the server for yet.
    new: BTreeSet<i64>,
    /// Places that the running exchange asks for.
    asked: BTreeSet<i64>,
    /// The paths on which the first of ours waits for others.
    behind: BTreeSet<LockPath>,
    /// So many of them are still to be looked at, from the one after `looked_at` on.
    to_look: usize,
    looked_at: Option<LockPath>,
    /// Paths on which sharers have just got in, and how many of those behind them are to be looked at next.
    admitting: BTreeMap<LockPath, usize>,
    /// There may be places on the server that nobody here knows of.
    is_in_doubt: bool,
    /// No place on the server has a lower number.
    oldest: i64,
    /// Places that are to be removed on the server.
    leaving: BTreeMap<i64, Leaving<D>>,
}

/// Our places on one path, in the order of their tickets.
#[derive(Debug, Default)]
struct Ours {
    held: BTreeSet<i64>,
    waiting: BTreeSet<i64>,
}

/// One place in a line. A fair one has one waiter, an unfair one all those of its path.
#[derive(Debug)]
struct Place<W, H> {
    path: LockPath,
    kind: Kind,
    /// Behind others it is given up.
    once: bool,
    function: &'static str,
    waiters: VecDeque<(u64, W)>,
    stage: Stage<H>,
}

#[derive(Debug)]
enum Stage<H> {
    /// Not known to be on the server.
    Joining,
    /// `ahead`: the ticket right before it. Nobody ever comes between the two.
    InLine { ticket: i64, ahead: Option<i64>, holder: String },
    /// One who waited here has the lock.
    Held { ticket: i64, grant: Granted, first: Tick, hold: H },
}

#[derive(Debug)]
struct Leaving<D> {
    /// Not known of a place that an unanswered exchange has left behind.
    path: Option<LockPath>,
    done: Option<D>,
}

/// What the token of a hold is made of: the one that the server gave, and how often it was passed on in memory since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Granted {
    pub(super) place: i64,
    pub(super) token: Token,
    pub(super) handover: u32,
}

/// Gives the lock to a waiter. `None` if the waiter has gone away.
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

    /// Adds a waiter, and gives its number.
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
        // All unfair waiters of a process stand at one place.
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

    /// The hold that this process has on the path.
    pub(super) fn hold(&self, path: &LockPath) -> Option<&H> {
        match &self.holder(path)?.stage {
            Stage::Held { hold, .. } => Some(hold),
            Stage::Joining | Stage::InLine { .. } => None,
        }
    }

    /// Whether a task of this process has the path or waits for it.
    pub(super) fn is_wanted(&self, path: &LockPath) -> bool {
        self.paths.contains_key(path)
    }

    /// The places on the path that are over, and may still be on the server.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(super) fn leaving_from(&self, path: &LockPath) -> Vec<i64> {
        let is_there = |(_, leaving): &(&i64, &Leaving<D>)| leaving.path.as_ref() == Some(path);
        self.leaving.iter().filter(is_there).map(|(number, _)| *number).collect()
    }

    /// Who has the path, as far as the server has said it to those who wait here.
    pub(super) fn other_holder(&self, path: &LockPath) -> Option<String> {
        match &self.first(path)?.1.stage {
            Stage::InLine { holder, .. } => Some(holder.clone()),
            Stage::Joining | Stage::Held { .. } => None,
        }
    }

    /// Whether the server has answered for the place of this waiter.
    pub(super) fn is_in_line(&self, waiter: u64) -> bool {
        let place = self.waiting.get(&waiter).and_then(|number| self.places.get(number));
        place.is_some_and(|place| !matches!(place.stage, Stage::Joining))
    }

    /// The waiter goes away, if it still waits.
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

    /// Whether there is something to ask at once.
    pub(super) fn has_news(&self) -> bool {
        !self.new.is_empty() || !self.leaving.is_empty() || self.to_look > 0 || !self.admitting.is_empty()
    }

    /// Whether somebody waits for others.
    pub(super) fn is_waiting(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Whether a place is the first of its line, and a transaction has the path.
    pub(super) fn is_blocked(&self) -> bool {
        let is_first = |path| {
            self.first(path)
                .is_some_and(|(_, place)| matches!(place.stage, Stage::InLine { ahead: None, .. }))
        };
        self.behind.iter().any(is_first)
    }

    /// Whether a reader or a permit is among those who wait for others.
    pub(super) fn has_waiting_sharer(&self) -> bool {
        self.behind.iter().any(|path| self.first(path).is_some_and(|(_, place)| place.kind.is_shared()))
    }

    /// Whether there is nothing on the server, nor is to be.
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty() && self.leaving.is_empty()
    }

    /// How many places are to be removed on the server.
    pub(super) fn leaving(&self) -> usize {
        self.leaving.len()
    }

    /// The session is over, and all its places with it: gives its holds, and what was to be dropped with places. Whoever
    /// waits queues anew.
    #[must_use = "they must not be dropped with anything locked"]
    pub(super) fn start_anew(&mut self) -> (Vec<H>, Vec<D>) {
        self.asked.clear();
        self.new.clear();
        let left = mem::take(&mut self.leaving).into_values().filter_map(|leaving| leaving.done).collect();
        let all = self.places.keys().copied().collect();
        (self.ask_again(all), left)
    }

    /// Gives what was to be dropped with places that leave. They are still to be removed.
    #[must_use = "they must not be dropped with anything locked"]
    pub(super) fn take_done(&mut self) -> Vec<D> {
        self.leaving.values_mut().filter_map(|leaving| leaving.done.take()).collect()
    }

    /// All holds of this process.
    pub(super) fn holds(&self) -> impl Iterator<Item = &H> {
        self.places.values().filter_map(|place| match &place.stage {
            Stage::Held { hold, .. } => Some(hold),
            Stage::Joining | Stage::InLine { .. } => None,
        })
    }

    /// Takes the waiters of one place out.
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

    /// Takes all waiters out.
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

    /// The first of our places on the path that does not hold.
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

    /// Places that are not on the server, or are not known to be: those who wait there queue anew. Gives the holds.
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

    /// Gives a place up on which nobody waits any more.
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

    /// Notes whether the first of ours on the path waits for others, and not for a holder of this process.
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
