use std::sync::atomic::{AtomicU64, Ordering};

use crate::background::clock::Tick;

/// Until when a session lasts, as far as is known: the leader that answers now may end it, and so may the next one.
///
/// Both ends only ever move on. Whoever moves one is told the earlier of the two.
#[derive(Debug)]
pub(super) struct Ends {
    /// The leader that answers keeps the session until then, by the heartbeats that were answered.
    heard: AtomicU64,
    /// The next leader keeps it until then, by the writes that a majority has committed.
    written: AtomicU64,
}

// In one order for all: of two who move an end each, at least one sees what the other has done.
const ORDER: Ordering = Ordering::SeqCst;

impl Ends {
    pub(super) fn at(both: Tick) -> Self {
        Self { heard: AtomicU64::new(both.as_nanos()), written: AtomicU64::new(both.as_nanos()) }
    }

    pub(super) fn heard_until(&self, until: Tick) -> Tick {
        self.heard.fetch_max(until.as_nanos(), ORDER);
        self.earlier()
    }

    pub(super) fn written_until(&self, until: Tick) -> Tick {
        self.written.fetch_max(until.as_nanos(), ORDER);
        self.earlier()
    }

    pub(super) fn heard(&self) -> Tick {
        Tick::from_nanos(self.heard.load(ORDER))
    }

    pub(super) fn written(&self) -> Tick {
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
    fn the_earlier_end_counts() {
        let ends = Ends::at(Tick::from_nanos(1));
        assert_eq!(ends.heard_until(Tick::from_nanos(5)), Tick::from_nanos(1));
        assert_eq!(ends.written_until(Tick::from_nanos(9)), Tick::from_nanos(5));
        assert_eq!(ends.written_until(Tick::from_nanos(3)), Tick::from_nanos(5));
        assert_eq!(ends.heard_until(Tick::from_nanos(11)), Tick::from_nanos(9));
    }
}
