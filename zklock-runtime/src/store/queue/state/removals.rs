//! Tracks the entries that must be removed from the server, and postpones those that it has skipped.
//!
//! A server skips an entry whose row another transaction has locked. That can be an operator's
//! transaction, or an earlier batch of this process that has timed out and is still running. The lock stays
//! taken in that case, so the release must not be reported as complete.

use std::collections::BTreeSet;

use super::QueueState;
use crate::{
    path::LockPath,
    store::queue::limits::{Limits, Part},
};

/// A release fails once the server has skipped its entry this many times. The attempts are one heartbeat
/// apart, so together they take up to a quarter of the session timeout.
const MAX_SKIPS: u32 = 4;

/// An entry that still has to be removed from the server.
#[derive(Debug)]
pub(super) struct Leaving<D> {
    /// The entry's path. It is `None` for an entry that this process had lost track of and found
    /// again on the server.
    pub(super) path: Option<LockPath>,
    pub(super) done: Option<D>,
    skips: u32,
    /// Whether the next attempt waits for a heartbeat. Trying again at once would be a busy loop.
    is_postponed: bool,
}

impl<D> Leaving<D> {
    pub(super) const fn new(path: Option<LockPath>, done: Option<D>) -> Self {
        Self { path, done, skips: 0, is_postponed: false }
    }

    /// Returns whether this removal is a reason to send a batch.
    pub(super) fn is_pending(&self, limits: &Limits) -> bool {
        !self.is_postponed && limits.paused(Part::Removals, self.path.as_ref()).is_none()
    }

    /// Returns whether the current batch may contain this removal.
    pub(super) fn is_allowed(&self, limits: &Limits) -> bool {
        !self.is_postponed && limits.allows(Part::Removals, self.path.as_ref())
    }
}

impl<W, H, D> QueueState<W, H, D> {
    /// Applies the server's reply to the removal of `leaves`. Returns the completion signals of the
    /// confirmed releases, and then those of the releases that have failed. The removal of a failed one is
    /// still retried.
    pub(super) fn apply_removals(&mut self, leaves: &[i64], skipped: &BTreeSet<i64>) -> (Vec<D>, Vec<D>) {
        let (mut left, mut stuck) = (Vec::new(), Vec::new());

        for entry_id in leaves {
            if !skipped.contains(entry_id) {
                left.extend(self.leaving.remove(entry_id).and_then(|leaving| leaving.done));
            } else if let Some(leaving) = self.leaving.get_mut(entry_id) {
                leaving.is_postponed = true;
                leaving.skips = leaving.skips.saturating_add(1);
                if leaving.skips >= MAX_SKIPS {
                    stuck.extend(leaving.done.take());
                }
            }
        }
        (left, stuck)
    }

    /// Lets the next batches try the skipped removals again.
    pub(crate) fn resume_removals(&mut self) {
        for leaving in self.leaving.values_mut() {
            leaving.is_postponed = false;
        }
    }
}
