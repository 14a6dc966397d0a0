//! What is asked of the server, and what its answers change.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    mem,
    ops::Bound,
};

use super::{Grant, Granted, Leaving, Lines, Place, Stage};
use crate::{
    background::clock::Tick,
    path::LockPath,
    store::queue::server::{Answer, Exchange, Join, Look, Standing, Turn},
};

/// So many places are removed in one transaction.
const MOST_LEAVES: usize = 300;

/// So many who wait are looked at in one transaction. It keeps a lock for each that is free, and a server has room for some
/// thousand, for all together.
pub(super) const MOST_LOOKS: usize = 300;

/// So many sharers of one path are let in by one transaction. A database reads the line for each of them, and heartbeats wait meanwhile.
const MOST_ADMITTED: usize = 64;

/// What is left to be done after an answer, with nothing locked.
#[derive(Debug)]
pub(crate) struct Outcome<W, H, D> {
    /// Their places are gone.
    pub(crate) left: Vec<D>,
    pub(crate) refused: Vec<(W, Refusal)>,
    /// Somebody has deleted the places of these holds.
    pub(crate) lost: Vec<H>,
    /// A place that had waited has got its turn.
    pub(crate) has_turn: bool,
}

/// Why a waiter does not stay in line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// It tried once, and this one has the lock.
    Busy(String),
    /// Others declare this number of permits.
    Disagrees(u32),
}

impl<W, H, D> Lines<W, H, D> {
    /// What is to be asked now, with at most so many new places. `looks`: also for all who wait behind others, in this exchange and
    /// the next ones. `census`: one is due.
    pub(crate) fn exchange(&mut self, joins: usize, looks: bool, census: bool) -> Exchange {
        let census = (census || self.is_in_doubt).then_some(self.oldest);
        let mut exchange = Exchange { census, ..Exchange::default() };
        for _ in 0..joins {
            let Some(place) = self.new.pop_first() else { break };
            let Some(&Place { ref path, kind, function, once, .. }) = self.places.get(&place) else {
                continue;
            };
            exchange.joins.push(Join { path: path.clone(), place, kind, function, once });
            self.asked.insert(place);
        }
        exchange.leaves = self.leaving.keys().take(MOST_LEAVES).copied().collect();
        for (path, count) in self.paths_to_look_at(looks) {
            let waiting = self.paths.get(&path).into_iter().flat_map(|ours| &ours.waiting);
            for &place in waiting.take(count) {
                if let Some(&Place { kind, stage: Stage::InLine { .. }, .. }) = self.places.get(&place) {
                    exchange.looks.push(Look { path: path.clone(), kind, place });
                }
            }
        }
        exchange
    }

    /// Each with the number of its waiters to be looked at.
    fn paths_to_look_at(&mut self, all: bool) -> BTreeMap<LockPath, usize> {
        let leaving = self.leaving.values().take(MOST_LEAVES);
        if all || leaving.clone().any(|leaving| leaving.path.is_none()) {
            self.to_look = self.behind.len();
        }
        let after = self.looked_at.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let in_turn = self.behind.range::<LockPath, _>((after, Bound::Unbounded)).chain(&self.behind);
        let in_turn: Vec<_> = in_turn.take(self.to_look.min(self.behind.len()).min(MOST_LOOKS)).collect();
        self.to_look = if in_turn.len() < MOST_LOOKS { 0 } else { self.to_look - in_turn.len() };
        self.looked_at = in_turn.last().copied().cloned().or(self.looked_at.take());
        let mut paths = mem::take(&mut self.admitting);
        // Whoever stood behind one that leaves may hold now.
        let left = leaving.filter_map(|leaving| leaving.path.as_ref());
        for path in left.filter(|path| self.behind.contains(path)).chain(in_turn) {
            paths.entry(path.clone()).or_insert(1);
        }
        paths
    }

    /// It is not known whether the exchange took effect. What it asked for is asked anew, by other numbers; the next census shows
    /// places that nobody knows, and those are removed.
    pub(crate) fn unanswered(&mut self) {
        self.is_in_doubt = true;
        // A server that has lost its last writes has old places again.
        self.oldest = 0;
        let mut again = mem::take(&mut self.asked);
        again.append(&mut self.new);
        self.ask_again(again);
    }

    /// Takes an answer in.
    pub(crate) fn answered(
        &mut self,
        now: Tick,
        exchange: &Exchange,
        answer: Answer,
        mut grant: impl Grant<W, H>,
    ) -> Outcome<W, H, D> {
        let left = exchange.leaves.iter().filter_map(|number| self.leaving.remove(number)?.done).collect();
        let mut outcome = Outcome { left, refused: Vec::new(), lost: Vec::new(), has_turn: false };
        let mut missing = mem::take(&mut self.asked);
        missing.extend(exchange.looks.iter().map(|look| look.place));
        for standing in answer.standings {
            missing.remove(&standing.place);
            self.stands(now, standing, &mut outcome, &mut grant);
        }
        if exchange.census.is_some() {
            self.compare(&answer.places.into_iter().collect(), &mut missing);
        }
        outcome.lost = self.ask_again(missing);
        outcome
    }

    fn stands(
        &mut self,
        now: Tick,
        standing: Standing,
        outcome: &mut Outcome<W, H, D>,
        grant: &mut impl Grant<W, H>,
    ) {
        let Standing { place: number, ticket, turn } = standing;
        // Else whoever wanted it went away meanwhile, and it is removed.
        let Some(place) = self.places.get_mut(&number) else { return };
        if matches!(place.stage, Stage::Held { .. }) {
            // It was handed over in memory while the answer was on its way.
            return;
        }
        let path = place.path.clone();
        let (ahead, holder) = match turn {
            Turn::Granted(token) => {
                let has_waited = matches!(place.stage, Stage::InLine { .. });
                outcome.has_turn |= has_waited;
                if has_waited && place.kind.is_shared() {
                    let next = self.admitting.entry(path).or_default();
                    *next = (*next + 4).min(MOST_ADMITTED);
                }
                if !self.pass_to(number, ticket, Granted { place: number, token, handover: 0 }, now, grant) {
                    self.leave(number);
                }
                return;
            }
            Turn::Disagrees(theirs) => return self.refuse(number, &Refusal::Disagrees(theirs), outcome),
            Turn::Blocked => (None, "a transaction".to_owned()),
            Turn::Behind { ahead, holder } => (Some(ahead), holder),
        };
        if place.once {
            return self.refuse(number, &Refusal::Busy(holder), outcome);
        }
        place.stage = Stage::InLine { ticket, ahead, holder };
        self.note(&path);
    }

    fn refuse(&mut self, number: i64, refusal: &Refusal, outcome: &mut Outcome<W, H, D>) {
        outcome.refused.extend(self.take_waiters(number).into_iter().map(|waiter| (waiter, refusal.clone())));
        self.leave(number);
    }

    /// Holds the places that are `there` on the server against ours: unknown ones are to leave, ours that it lacks are `missing`.
    fn compare(&mut self, there: &HashSet<i64>, missing: &mut BTreeSet<i64>) {
        self.is_in_doubt = false;
        for unknown in there.iter().filter(|number| !self.places.contains_key(number)) {
            self.leaving.entry(*unknown).or_insert(Leaving { path: None, done: None });
        }
        let known = self.places.iter().filter(|(_, place)| !matches!(place.stage, Stage::Joining));
        missing.extend(known.map(|(number, _)| *number).filter(|number| !there.contains(number)));
        let first = self.places.keys().next().into_iter().chain(self.leaving.keys().next()).min();
        self.oldest = first.copied().unwrap_or(self.last_place);
    }
}
