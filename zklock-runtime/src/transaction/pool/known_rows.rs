//! Remembers which fence rows exist, so that a call need not look for its row before BEGIN.

use std::{collections::HashSet, time::Duration};

use crate::background::clock::Tick;

/// A bounded set of the fence rows that are known to exist. New entries go into `young`. When
/// `young` is full or has reached its age limit, `old` is discarded and `young` takes its place. This
/// evicts the oldest entries without scanning.
#[derive(Debug, Default)]
pub(crate) struct KnownRows {
    young: HashSet<u64>,
    old: HashSet<u64>,
    /// The time from which the age of `young` is counted.
    since: Option<Tick>,
}

impl KnownRows {
    const GENERATION: usize = 16 * 1024;
    /// An entry must expire before a sweep may delete its row, which it does after a day. Otherwise a joined
    /// call on MySQL would search for the deleted row, and lock the gap that other paths need for their rows.
    const AGE_LIMIT: Duration = Duration::from_hours(6);

    pub(crate) fn contains(&mut self, hash: u64) -> bool {
        self.expire(Tick::now());
        self.young.contains(&hash) || self.old.contains(&hash)
    }

    pub(crate) fn insert(&mut self, hash: u64) {
        if self.young.len() >= Self::GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.since.get_or_insert_with(Tick::now);
        self.young.insert(hash);
    }

    fn expire(&mut self, now: Tick) {
        let age = self.since.map_or(Duration::ZERO, |since| now.since(since));
        if age >= 2 * Self::AGE_LIMIT {
            *self = Self::default();
        } else if age >= Self::AGE_LIMIT {
            self.old = std::mem::take(&mut self.young);
            self.since = Some(now);
        }
    }

    pub(crate) fn remove(&mut self, hash: u64) {
        self.young.remove(&hash);
        self.old.remove(&hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_forgotten_before_a_sweep_may_delete_it() {
        for step in 1..24 {
            let (mut known, start) = (KnownRows::default(), Tick::now());
            known.insert(1);
            assert!(known.contains(1));
            for hours in (0..23).step_by(step).chain([23]) {
                known.expire(start + Duration::from_hours(hours));
            }
            assert!(!known.contains(1), "a call every {step} hours kept the row");
        }
    }
}
