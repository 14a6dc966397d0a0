//! Tracks the entries that must be removed from the server, and retries those that it has skipped.
//!
//! A server skips an entry whose row another transaction has locked. That can be an operator's
//! transaction, or an earlier batch of this process that has timed out and is still running. The lock stays
//! taken in that case, so the release must not be reported as complete.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Bound,
};

use super::QueueState;
use crate::{observe::Deletes, path::LockPath, store::queue::limits::Part};

/// The number of heartbeats for which a release waits after the server has first skipped its entry. They
/// normally take up to a third of the session timeout.
const MAX_HEARTBEATS: u32 = 4;

/// An entry that still has to be removed from the server.
#[derive(Debug)]
pub(super) struct Leaving<D> {
    /// The entry's path. It is `None` for an entry that this process had lost track of and found
    /// again on the server.
    pub(super) path: Option<LockPath>,
    pub(super) done: Option<D>,
    /// Whether the entry's lock has passed directly to a later entry of this process.
    pub(super) is_handed_over: bool,
}

impl<D> Leaving<D> {
    /// Returns a removal for which no task waits.
    pub(super) const fn unawaited(path: Option<LockPath>) -> Self {
        Self { path, done: None, is_handed_over: false }
    }
}

/// An entry whose removal the server has skipped. During a retry, the entry is also among the leaving ones.
#[derive(Debug)]
pub(super) struct Skipped<D> {
    leaving: Leaving<D>,
    /// The number of heartbeats since the first attempt, without those at which a retry was pending.
    heartbeats: u32,
}

impl<D> Skipped<D> {
    fn take_release(&mut self) -> Option<StuckRelease<D>> {
        Some(StuckRelease { done: self.leaving.done.take()?, path: self.leaving.path.clone() })
    }
}

/// A release that must fail, because its entry may still be on the server.
#[derive(Debug)]
pub(crate) struct StuckRelease<D> {
    pub(crate) path: Option<LockPath>,
    pub(crate) done: D,
}

/// The skipped removals that have lasted too long.
#[derive(Debug)]
pub(crate) struct Overdue<D> {
    pub(crate) releases: Vec<StuckRelease<D>>,
    /// The path of each entry that has just become overdue, whether or not a task waits for it.
    pub(crate) paths: Vec<Option<LockPath>>,
}

impl<W, H, D> QueueState<W, H, D> {
    /// Applies the server's reply to the removal of `leaves`, and returns the completion signals of the
    /// releases that it confirms.
    pub(super) fn apply_removals(&mut self, leaves: &[i64], skipped: &BTreeSet<i64>) -> Vec<D> {
        let mut removed = Vec::new();
        let mut successful_retries = 0;

        for &entry_id in leaves {
            let Some(leaving) = self.leaving.remove(&entry_id) else { continue };
            if skipped.contains(&entry_id) {
                self.skipped.entry(entry_id).or_insert(Skipped { leaving, heartbeats: 0 });
            } else if let Some(earlier) = self.skipped.remove(&entry_id) {
                removed.push(earlier.leaving);
                successful_retries += 1;
            } else {
                removed.push(leaving);
            }
        }

        // The other rows are probably free again too, so they need not wait for a heartbeat.
        self.retry_skipped(successful_retries);
        self.confirm(&mut removed)
    }

    /// Returns the completion signals of the `removed` entries. If an earlier holder has handed the lock over
    /// and its entry was skipped, the path is still taken, so the release waits for that entry instead.
    fn confirm(&mut self, removed: &mut [Leaving<D>]) -> Vec<D> {
        let skipped = self.skipped.values_mut().map(|skipped| &mut skipped.leaving);
        let mut earlier_holders: HashMap<_, _> = skipped
            .filter(|leaving| leaving.is_handed_over && leaving.done.is_none())
            .map(|Leaving { path, done, .. }| (&*path, done))
            .collect();

        let mut confirmed = Vec::new();
        for Leaving { path, done, .. } in removed {
            let Some(done) = done.take() else { continue };
            match earlier_holders.remove(path) {
                Some(slot) => *slot = Some(done),
                None => confirmed.push(done),
            }
        }
        confirmed
    }

    /// Schedules another attempt for `count` of the skipped entries, which take turns.
    fn retry_skipped(&mut self, count: usize) {
        let later = self.skipped.range((Bound::Excluded(self.last_retried), Bound::Unbounded));
        for (&entry_id, skipped) in later.chain(&self.skipped).take(count.min(self.skipped.len())) {
            self.leaving.insert(entry_id, Leaving::unawaited(skipped.leaving.path.clone()));
            self.last_retried = entry_id;
        }
    }

    /// Retries as many skipped entries as fit into one batch, so that any number of them leaves time for
    /// other work. An overdue entry is still retried.
    #[must_use = "fail the releases only after unlocking the state mutex"]
    pub(crate) fn on_heartbeat(&mut self) -> Overdue<D> {
        let mut overdue = Overdue { releases: Vec::new(), paths: Vec::new() };
        for (entry_id, skipped) in &mut self.skipped {
            // An entry that still waits for its retry may be held up by another path's removal.
            if self.leaving.contains_key(entry_id) {
                continue;
            }

            skipped.heartbeats = skipped.heartbeats.saturating_add(1);
            if skipped.heartbeats == MAX_HEARTBEATS {
                overdue.paths.push(skipped.leaving.path.clone());
            }
            if skipped.heartbeats >= MAX_HEARTBEATS {
                overdue.releases.extend(skipped.take_release());
            }
        }

        self.retry_skipped(Part::Removals.largest());
        overdue
    }

    /// Takes the releases of all skipped entries, overdue or not.
    #[must_use = "fail the releases only after unlocking the state mutex"]
    pub(crate) fn take_stuck_releases(&mut self) -> Vec<StuckRelease<D>> {
        self.skipped.values_mut().filter_map(Skipped::take_release).collect()
    }

    /// Like [`take_done`](Self::take_done), for the releases of `entries` only, which may be retries.
    #[must_use = "drop the values only after unlocking the state mutex"]
    pub(crate) fn take_done_of(&mut self, entries: &[i64]) -> Vec<D> {
        let take = |entry_id| match self.skipped.get_mut(entry_id) {
            Some(skipped) => skipped.leaving.done.take(),
            None => self.leaving.get_mut(entry_id)?.done.take(),
        };
        entries.iter().filter_map(take).collect()
    }

    /// Counts the entries that still have to be removed from the server.
    pub(crate) fn deletes(&self) -> Deletes {
        let resting = self.skipped.keys().filter(|entry_id| !self.leaving.contains_key(entry_id));
        Deletes {
            pending: self.leaving.len() + resting.count(),
            stuck: self.skipped.len(),
            ..Deletes::default()
        }
    }
}
