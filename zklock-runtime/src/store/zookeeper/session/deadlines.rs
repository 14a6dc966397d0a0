//! The two deadlines that bound a session's lease.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::background::clock::Tick;

/// The two times until which a session is known to survive: one for the current leader, and one for
/// its successor.
///
/// Both deadlines only move forward. Each method that extends one returns the earlier of the two.
#[derive(Debug)]
pub(crate) struct Deadlines {
    /// The current leader keeps the session until this time, judging by the answered heartbeats.
    heard: AtomicU64,
    /// A newly elected leader keeps the session until this time, judging by the writes that a
    /// quorum committed.
    ///
    /// In ZooKeeper 3.8.0, the constructor of `SessionTrackerImpl` gives every session a full
    /// timeout.
    written: AtomicU64,
}

// Sequential consistency ensures that when two threads each extend one deadline, at least one of
// them sees both updates.
const ORDER: Ordering = Ordering::SeqCst;

impl Deadlines {
    pub(crate) fn at(both: Tick) -> Self {
        Self { heard: AtomicU64::new(both.as_nanos()), written: AtomicU64::new(both.as_nanos()) }
    }

    pub(crate) fn heard_until(&self, until: Tick) -> Tick {
        self.heard.fetch_max(until.as_nanos(), ORDER);
        self.earlier()
    }

    pub(crate) fn written_until(&self, until: Tick) -> Tick {
        self.written.fetch_max(until.as_nanos(), ORDER);
        self.earlier()
    }

    pub(crate) fn heard(&self) -> Tick {
        Tick::from_nanos(self.heard.load(ORDER))
    }

    pub(crate) fn written(&self) -> Tick {
        Tick::from_nanos(self.written.load(ORDER))
    }

    fn earlier(&self) -> Tick {
        self.heard().min(self.written())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earlier_deadline_applies() {
        let ends = Deadlines::at(Tick::from_nanos(1));
        assert_eq!(ends.heard_until(Tick::from_nanos(5)), Tick::from_nanos(1));
        assert_eq!(ends.written_until(Tick::from_nanos(9)), Tick::from_nanos(5));
        assert_eq!(ends.written_until(Tick::from_nanos(3)), Tick::from_nanos(5));
        assert_eq!(ends.heard_until(Tick::from_nanos(11)), Tick::from_nanos(9));
    }
}
