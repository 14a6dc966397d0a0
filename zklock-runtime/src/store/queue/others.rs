//! Who is dead among the other processes.

use std::collections::HashMap;

use uuid::Uuid;

use super::server::Beat;
use crate::background::clock::Tick;

/// When each session was first seen at the beat that it still has.
///
/// Only our own clock is read, and only how long a beat stands still: neither the server's clock nor another machine's can make
/// a living process look dead.
#[derive(Debug, Default)]
pub(super) struct Others {
    seen: HashMap<Uuid, (i64, Tick)>,
}

impl Others {
    /// Takes in what the server has answered between `asked` and `answered`. Gives those whose beats have not moved for their
    /// whole lease.
    pub(super) fn heard(&mut self, beats: Vec<Beat>, own: Uuid, asked: Tick, answered: Tick) -> Vec<Beat> {
        let mut last = std::mem::take(&mut self.seen);
        let mut dead = Vec::new();
        for beat in beats.into_iter().filter(|beat| beat.session != own) {
            let since = match last.remove(&beat.session) {
                Some((number, since)) if number == beat.number => since,
                // It may have been read at any moment until now.
                _ => answered,
            };
            self.seen.insert(beat.session, (beat.number, since));
            // This time it was read after `asked`.
            if asked.since(since) >= beat.lease {
                dead.push(beat);
            }
        }
        dead
    }

    /// The server was away, so that nobody could beat: all get their time once more.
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
        // Ten seconds after it was asked for, nine after it may have been read.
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
