//! Session expiry: detects dead processes, and ends this process's holds when its own lease runs
//! out.

use std::collections::HashMap;

use uuid::Uuid;

use super::server::Beat;
use crate::background::clock::Tick;

/// Records the heartbeat counter of every other session and the time when that value was first
/// seen.
///
/// Expiry depends only on how long a counter stays unchanged by this process's clock. A wrong clock
/// on the server or on another machine therefore cannot make a live process appear dead.
#[derive(Debug, Default)]
pub(super) struct Others {
    seen: HashMap<Uuid, (i64, Tick)>,
}

impl Others {
    /// Records the heartbeats that the server read at some time between `asked` and `replied`.
    /// Returns those that have not changed for their whole session timeout.
    pub(super) fn heard(&mut self, beats: Vec<Beat>, own: Uuid, asked: Tick, answered: Tick) -> Vec<Beat> {
        let mut last = std::mem::take(&mut self.seen);
        let mut dead = Vec::new();
        for beat in beats.into_iter().filter(|beat| beat.session != own) {
            let since = match last.remove(&beat.session) {
                Some((number, since)) if number == beat.number => since,
                // The server may have read this new value as late as `replied`, so count from then.
                _ => answered,
            };
            self.seen.insert(beat.session, (beat.number, since));
            // The server read the value again no earlier than `asked`, so it has been unchanged at
            // least until then.
            if asked.since(since) >= beat.lease {
                dead.push(beat);
            }
        }
        dead
    }

    /// Restarts every session's timeout. This is needed after an outage, during which no process
    /// could send heartbeats.
    pub(super) fn forget(&mut self) {
        self.seen.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> Tick {
        Tick::from_nanos(1) + Duration::from_secs(seconds)
    }

    fn beat(session: Uuid, number: i64) -> Beat {
        Beat { session, number, lease: Duration::from_secs(10) }
    }

    #[test]
    fn who_stands_still_for_a_lease_is_dead() {
        let (own, [living, dead]) = (Uuid::new_v4(), [Uuid::new_v4(), Uuid::new_v4()]);
        let mut others = Others::default();
        let mut hear = |number, asked, answered| {
            others.heard(
                vec![beat(own, 1), beat(living, number), beat(dead, 7)],
                own,
                at(asked),
                at(answered),
            )
        };
        assert_eq!(hear(1, 0, 3), []);
        assert_eq!(hear(2, 9, 9), []);
        // The counter was first requested more than ten seconds ago, but it is known to be
        // unchanged only from second 3 to second 12.
        assert_eq!(hear(3, 12, 20), []);
        assert_eq!(hear(4, 13, 13), [beat(dead, 7)]);
    }

    #[test]
    fn one_that_beats_again_gets_its_whole_time() {
        let (own, other) = (Uuid::new_v4(), Uuid::new_v4());
        let mut others = Others::default();
        assert_eq!(others.heard(vec![beat(other, 1)], own, at(0), at(0)), []);
        assert_eq!(others.heard(vec![beat(other, 2)], own, at(11), at(11)), []);
        assert_eq!(others.heard(vec![beat(other, 2)], own, at(20), at(20)), []);
        others.forget();
        assert_eq!(others.heard(vec![beat(other, 2)], own, at(22), at(22)), []);
        assert_eq!(others.heard(vec![beat(other, 2)], own, at(32), at(32)), [beat(other, 2)]);
    }
}
