//! Builds the batches for the server and applies its replies to the state.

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

/// The maximum number of entries that one batch removes.
const MOST_LEAVES: usize = 300;

/// The maximum number of waiting paths that one batch checks. The transaction takes a database lock
/// for each free path, and a server has room for only a few thousand locks across all its clients.
pub(super) const MOST_LOOKS: usize = 300;

/// The maximum number of readers or permits that one batch admits to a path. A database reads the
/// queue once for each of them, and heartbeats have to wait meanwhile.
const MOST_ADMITTED: usize = 64;

/// The work that the caller must do after applying a reply, once it has unlocked the state mutex.
#[derive(Debug)]
pub(crate) struct Outcome<W, H, D> {
    /// The completion handles of the releases that the server has confirmed.
    pub(crate) left: Vec<D>,
    pub(crate) refused: Vec<(W, Refusal)>,
    /// The holds whose entries have disappeared from the server.
    pub(crate) lost: Vec<H>,
    /// Whether the reply granted the lock to an entry that had been waiting.
    pub(crate) has_turn: bool,
}

/// The reason why a waiter is rejected instead of staying in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The waiter tried only once, and the lock is taken. The text describes the holder.
    Busy(String),
    /// Other entries in the queue declare this different number of permits.
    Disagrees(u32),
}

impl<W, H, D> Lines<W, H, D> {
    /// Builds the next batch, with at most `joins` new entries. If `checks` is set, all waiting
    /// paths are checked, spread over several batches if necessary. If `reconcile` is set, the
    /// batch requests a reconciliation.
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

    /// Selects the paths to check in the next batch, each with the number of its waiting entries to
    /// check.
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
        // Also check the paths from which this batch removes an entry, because the next entry may
        // now get the lock.
        let left = leaving.filter_map(|leaving| leaving.path.as_ref());
        for path in left.filter(|path| self.behind.contains(path)).chain(in_turn) {
            paths.entry(path.clone()).or_insert(1);
        }
        paths
    }

    /// Handles a batch whose outcome is unknown. Its new entries are sent again under new ids. If
    /// the server did add the old ids, the next reconciliation reports them as unknown and they are
    /// removed.
    pub(crate) fn unanswered(&mut self) {
        self.is_in_doubt = true;
        // Reconcile all ids, because a server that lost its latest writes may have old entries
        // again.
        self.oldest = 0;
        let mut again = mem::take(&mut self.asked);
        again.append(&mut self.new);
        self.ask_again(again);
    }

    /// Applies the server's reply to `batch`, and calls `grant` for each waiter that gets the lock.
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
        // If the entry is unknown, its waiter left while the batch was in flight, and its removal
        // is already scheduled.
        let Some(place) = self.places.get_mut(&number) else { return };
        if matches!(place.stage, Stage::Held { .. }) {
            // The entry received the lock by an in-memory handover while the reply was in flight.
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

    /// Compares the entries on the server with the local ones. Entries that only the server has are
    /// scheduled for removal, and entries that the server lacks are added to `missing`.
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
