//! Limits what the batches contain after one of them has failed.
//!
//! A batch fails as a whole, although the cause is usually one slow path or one rejected entry. The
//! driver therefore sends the removals, the checks and the new entries in three separate batches,
//! and shrinks the part that fails. Once a part has failed for a single path, that work is *paused*:
//! the ordinary batches leave it out, and the driver retries it from time to time in a batch of its
//! own. Whatever keeps failing, all other work makes progress.

use std::{collections::BTreeMap, ops::Bound, time::Duration};

use super::server::Batch;
use crate::{background::clock::Tick, error::Error, observe::Throttle, path::LockPath};

#[derive(Debug)]
pub(super) struct Limits {
    /// The only part that the current batch may contain, if there is such a limit.
    current: Option<Part>,
    next: Option<Part>,
    /// The limit for each [`Part`]. It drops to one after a failure, and doubles with each success.
    sizes: [usize; 3],
    /// The paused work, with the error of its last attempt.
    paused: BTreeMap<Work, Error>,
    /// The paused work that the current batch retries.
    retry: Option<Work>,
    last_retry: Option<Work>,
    /// All paused work shares this timer, so that any number of failing paths leaves most of the
    /// connection's time to the others.
    retry_at: Tick,
    /// One cause can pause many paths, such as all those of a list.
    pub(super) pause_warning: Throttle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Removals,
    Checks,
    Joins,
}

/// One part of the work for one path. The path is `None` for the removal of entries that this
/// process had lost track of.
type Work = (Part, Option<LockPath>);

impl Part {
    const ALL: [Self; 3] = [Self::Removals, Self::Checks, Self::Joins];

    /// Returns how many entries one batch removes or adds at most, or how many paths it checks. The
    /// transaction takes a database lock for each path that it joins or finds free, and a server has
    /// room for only a few thousand locks across all its clients.
    pub(super) const fn largest(self) -> usize {
        match self {
            Self::Removals | Self::Checks => 300,
            Self::Joins => 200,
        }
    }

    fn is_in(self, batch: &Batch) -> bool {
        match self {
            Self::Removals => !batch.leaves.is_empty(),
            Self::Checks => !batch.checks.is_empty(),
            Self::Joins => !batch.joins.is_empty(),
        }
    }
}

impl Limits {
    pub(super) fn new() -> Self {
        Self {
            current: None,
            next: None,
            sizes: Part::ALL.map(Part::largest),
            paused: BTreeMap::new(),
            retry: None,
            last_retry: None,
            retry_at: Tick::from_nanos(0),
            pause_warning: Throttle::default(),
        }
    }

    /// Chooses the limits for the next batch. A retry that has not failed by now ends its pause.
    pub(super) fn advance(&mut self, now: Tick) {
        if let Some(work) = self.retry.take() {
            self.paused.remove(&work);
        }
        self.current = self.next;
        self.next = self.next.and_then(|part| Part::ALL.get(part as usize + 1).copied());
        if self.current.is_none() && now >= self.retry_due() {
            let after = self.last_retry.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut in_turn = self.paused.range::<Work, _>((after, Bound::Unbounded)).chain(&self.paused);
            self.retry = in_turn.next().map(|(work, _)| work.clone());
            self.last_retry.clone_from(&self.retry);
            self.current = self.retry.as_ref().map(|(part, _)| *part);
        }
    }

    /// Returns how much of `part` the current batch may contain.
    pub(super) fn size(&self, part: Part) -> usize {
        if self.current.is_none_or(|only| only == part) { self.sizes[part as usize] } else { 0 }
    }

    /// Returns whether the current batch may contain this work.
    pub(super) fn allows(&self, part: Part, path: Option<&LockPath>) -> bool {
        match &self.retry {
            Some((retried, only)) if *retried == part => only.as_ref() == path,
            _ => self.paused(part, path).is_none(),
        }
    }

    /// Returns the last error of this work, if the work is paused.
    pub(super) fn paused(&self, part: Part, path: Option<&LockPath>) -> Option<&Error> {
        if self.paused.is_empty() { None } else { self.paused.get(&(part, path.cloned())) }
    }

    /// Returns the part that the current batch retries after a pause.
    pub(super) fn retried(&self) -> Option<Part> {
        self.retry.as_ref().map(|(part, _)| *part)
    }

    /// Returns whether the current batch may contain every part.
    pub(super) fn allows_all_parts(&self) -> bool {
        self.current.is_none()
    }

    pub(super) fn retry_due(&self) -> Tick {
        if self.paused.is_empty() { Tick::NEVER } else { self.retry_at }
    }

    /// Records that `batch` has failed without a known cause, so that the next batches narrow the
    /// cause down.
    pub(super) fn split(&mut self, batch: &Batch) {
        let mut parts = Part::ALL.into_iter().filter(|part| part.is_in(batch));
        let only = match parts.next() {
            Some(part) if parts.next().is_none() => Some(part),
            _ => None,
        };

        for part in self.current.take().or(only).into_iter().chain([Part::Joins]) {
            self.sizes[part as usize] = 1;
        }
        self.next.get_or_insert(Part::Removals);
    }

    /// Pauses the work of a failed batch that concerned only `path`, and returns its part. This does
    /// nothing unless the batch was limited to one part, because a first failure is usually not the
    /// fault of its path.
    pub(super) fn pause(&mut self, path: Option<LockPath>, error: &Error, pause: Duration) -> Option<Part> {
        let part = self.current.take()?;
        self.retry = None;
        self.sizes[part as usize] = 1;
        self.paused.insert((part, path), error.clone());
        if self.retry_at <= Tick::now() {
            self.retry_at = Tick::now() + pause;
        }
        Some(part)
    }

    /// Records that `batch` has succeeded. The limit for new entries grows only if the reply was
    /// quick, because those are the most expensive part.
    pub(super) fn on_reply(&mut self, batch: &Batch, was_quick: bool) {
        for part in Part::ALL {
            if part.is_in(batch) && (was_quick || part != Part::Joins) {
                self.sizes[part as usize] = (self.sizes[part as usize] * 2).min(part.largest());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_gets_a_batch_of_its_own_although_all_batches_fail() {
        let mut limits = Limits::new();
        let fail = |_| {
            limits.advance(Tick::now());
            let sizes = Part::ALL.map(|part| limits.size(part));
            limits.split(&Batch::default());
            sizes
        };
        let batches: Vec<_> = (0..5).map(fail).collect();
        assert_eq!(batches, [[300, 300, 200], [300, 0, 0], [0, 300, 0], [0, 0, 1], [1, 0, 0]]);
    }

    #[test]
    fn paused_paths_are_retried_in_turn_until_they_succeed() {
        let (mut limits, hour) = (Limits::new(), Duration::from_hours(1));
        let paths = ["/a", "/b", "/c"].map(|path| LockPath::new(path).unwrap());
        let allowed = |limits: &Limits| paths.each_ref().map(|path| limits.allows(Part::Joins, Some(path)));
        for path in &paths[..2] {
            limits.current = Some(Part::Joins);
            limits.pause(Some(path.clone()), &Error::closed(), hour);
        }
        limits.advance(Tick::now());
        assert_eq!(allowed(&limits), [false, false, true]);
        limits.advance(limits.retry_due());
        assert_eq!(allowed(&limits), [true, false, false]);
        limits.pause(Some(paths[0].clone()), &Error::closed(), hour);
        limits.advance(limits.retry_due());
        assert_eq!(allowed(&limits), [false, true, false]);
        limits.advance(Tick::now());
        assert_eq!(allowed(&limits), [false, true, true]);
    }
}
