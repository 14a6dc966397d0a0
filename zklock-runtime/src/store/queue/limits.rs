//! Limits what the batches contain after one of them has failed.
//!
//! A batch fails as a whole, although the cause is usually one slow path or one rejected entry. The
//! driver therefore sends the removals, the checks and one new entry in three separate batches.
//! Whichever part keeps failing, the other two make progress.

/// The maximum number of entries that one batch adds. The server keeps a lock on each of their
/// paths until the transaction ends.
const MAX_JOINS: usize = 200;

#[derive(Debug)]
pub(super) struct Limits {
    next: Part,
    /// The maximum number of new lock requests in a batch. It drops to one after a failure, so that
    /// a request that causes the failure is isolated. It doubles again after each quick success.
    joins: usize,
}

/// The work that a batch may contain. Every batch may contain removals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Removals,
    Checks,
    Joins,
    Everything,
}

impl Limits {
    pub(super) fn new() -> Self {
        Self { next: Part::Everything, joins: MAX_JOINS }
    }

    /// Returns how many entries the next batch may add, and whether it may check waiting entries.
    pub(super) fn next_batch(&mut self) -> (usize, bool) {
        let (next, limits) = match self.next {
            Part::Removals => (Part::Checks, (0, false)),
            Part::Checks => (Part::Joins, (0, true)),
            Part::Joins => (Part::Everything, (self.joins, false)),
            Part::Everything => (Part::Everything, (self.joins, true)),
        };
        self.next = next;
        limits
    }

    pub(super) fn on_failure(&mut self) {
        self.joins = 1;
        if self.next == Part::Everything {
            self.next = Part::Removals;
        }
    }

    pub(super) fn on_quick_joins(&mut self) {
        self.joins = (self.joins * 2).min(MAX_JOINS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_gets_a_batch_of_its_own_although_all_batches_fail() {
        let mut limits = Limits::new();
        let fail = |_| {
            let allowed = limits.next_batch();
            limits.on_failure();
            allowed
        };
        let batches: Vec<_> = (0..5).map(fail).collect();
        assert_eq!(batches, [(MAX_JOINS, true), (0, false), (0, true), (1, false), (0, false)]);
    }
}
