use std::{collections::VecDeque, time::Duration};

use crate::background::clock::Tick;

/// Until when the server surely keeps a session, as far as the answers to its heartbeats tell.
///
/// An answer does not mean that the session was extended. That is up to the leader, and followers tell it only every half
/// tick which sessions they have heard of, a tick being at most half a session timeout. One that is cut off from the leader right
/// after it has answered never does; after a silence, the leader may have heard nothing since before that.
#[derive(Debug)]
pub(super) struct Heard {
    timeout: Duration,
    /// Those that were answered: the last one that is surely reported, and what came after it.
    beats: VecDeque<Heartbeat>,
    /// The first of them is the connect, which the leader was asked about: no follower reports that later on.
    is_new: bool,
    until: Tick,
}

/// The server heard of the session between the two.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heartbeat {
    pub(super) sent: Tick,
    pub(super) answered: Tick,
}

impl Heard {
    /// Of a session that the leader has made since then, or was asked about because it came back. The answer may have been
    /// long on its way.
    pub(super) fn anew(since: Tick, timeout: Duration) -> Self {
        Self::between(since, Tick::now(), timeout)
    }

    fn between(since: Tick, now: Tick, timeout: Duration) -> Self {
        let beats = VecDeque::from([Heartbeat { sent: since, answered: now }]);
        let until =
            (now + without_slack(timeout * 3 / 4, timeout)).min(since + without_slack(timeout, timeout));
        Self { timeout, beats, is_new: true, until }
    }

    /// How often a heartbeat is sent at least, so that two of them, with some delay, are no [silence](Self::answered) apart.
    pub(super) fn interval(timeout: Duration) -> Duration {
        timeout / 9
    }

    /// How long after an answer the next heartbeat is sent, if not sooner. The third after the first answer then comes a quarter
    /// of the timeout after it: after a silence, none that is earlier moves the end.
    pub(super) fn pause(timeout: Duration) -> Duration {
        timeout / 12
    }

    pub(super) fn until(&self) -> Tick {
        self.until
    }

    /// The end can be moved before it comes, if heartbeats are answered.
    pub(super) fn lasts(&self) -> bool {
        // The end rests on the first one, and stays where it is until the next one is surely reported.
        let next = self.beats.get(1).or(self.beats.front());
        next.is_some_and(|next| next.answered + self.timeout / 3 < self.until)
    }

    /// Takes in an answer.
    pub(super) fn answered(&mut self, beat: Heartbeat) {
        let timeout = self.timeout;
        // Those that were answered together are looked at in any order.
        self.beats.insert(self.beats.partition_point(|other| other.sent <= beat.sent), beat);
        let Some(&last) = self.beats.back() else { return };
        let is_reported = |beat: &Heartbeat| last.sent.since(beat.answered) >= timeout / 4;
        while self.beats.get(1).is_some_and(is_reported) {
            self.beats.pop_front();
            self.is_new = false;
        }
        let Some(first) = self.beats.front().filter(|first| is_reported(first)) else { return };
        // Without one, each report had something to tell, or two came in a quarter of the timeout.
        let is_silence = |(one, next): (&Heartbeat, &Heartbeat)| next.answered.since(one.sent) > timeout / 8;
        let until = if self.is_new || self.beats.iter().zip(self.beats.iter().skip(1)).any(is_silence) {
            first.sent + without_slack(timeout, timeout)
        } else {
            last.sent + without_slack(timeout * 3 / 4, timeout)
        };
        self.until = self.until.max(until);
    }
}

/// For clocks that do not run at quite the same rate.
pub(super) fn without_slack(time: Duration, timeout: Duration) -> Duration {
    time.saturating_sub((timeout / 100).max(Duration::from_millis(20)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn at(micros: u64) -> Tick {
        Tick::from_nanos(1_000_000_000_000 + 1_000 * micros)
    }

    #[test]
    fn validity_ends_well_before_the_session_can() {
        let valid = |timeout| Heard::between(at(0), at(0), timeout).until().since(at(0));
        assert_eq!(valid(Duration::from_secs(4)), Duration::from_millis(2960));
        assert_eq!(valid(Duration::from_millis(10)), Duration::ZERO);
    }

    #[test]
    fn steady_heartbeats_keep_it_for_three_quarters_of_the_timeout() {
        let mut heard = Heard::between(at(0), at(0), TIMEOUT);
        let interval = u64::try_from(Heard::interval(TIMEOUT).as_micros()).unwrap();
        for beat in 0..100 {
            let sent = beat * interval;
            heard.answered(Heartbeat { sent: at(sent), answered: at(sent + 5_000) });
            let lasts = heard.until().since(at(sent));
            assert!(beat <= 2 || lasts == Duration::from_millis(7400), "{beat}: {lasts:?}");
            assert!(heard.beats.len() < 5);
        }
    }

    /// Heartbeats that are answered, from `sent` on. Whether it is valid all the time once it lasts, or from the start.
    fn keeps(mut heard: Heard, mut sent: Tick, mut is_valid: bool) -> bool {
        for _ in 0..10 {
            is_valid |= heard.lasts();
            let answered = sent + Duration::from_millis(20);
            if is_valid && answered >= heard.until() {
                return false;
            }
            heard.answered(Heartbeat { sent, answered });
            sent = answered + Heard::pause(TIMEOUT);
        }
        is_valid
    }

    #[test]
    fn what_outlives_an_outage_is_kept() {
        for tenths in 0..=7 {
            let back = at(0) + TIMEOUT * tenths / 10;
            assert!(keeps(Heard::between(at(0), back, TIMEOUT), back, true), "{tenths}");
        }
    }

    #[test]
    fn what_is_granted_after_a_connect_or_a_silence_is_kept_however_long_that_took() {
        for tenths in 0..=15 {
            let back = at(0) + TIMEOUT * tenths / 10;
            assert!(keeps(Heard::between(at(0), back, TIMEOUT), back, false), "connect: {tenths}");
            let mut stopped = Heard::between(at(0), at(0), TIMEOUT);
            stopped.answered(Heartbeat { sent: back, answered: back });
            assert!(keeps(stopped, back + Heard::pause(TIMEOUT), false), "silence: {tenths}");
        }
    }

    /// A follower reports every so often what it has heard since, and is cut off right after the last answer. Now and then
    /// the session moves to another one, and hears late of it.
    #[test]
    fn whatever_the_silences_it_ends_before_the_leader_can_end_the_session() {
        let timeout = u64::try_from(TIMEOUT.as_micros()).unwrap();
        let mut seed = 1_u64;
        let mut below = |limit: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % limit
        };
        let mut least_spare = u64::MAX;
        for _ in 0..20_000 {
            let report = 1 + below(timeout / 4);
            let mut next_report = 0;
            // What the leader knows, and whether the follower has heard more since the last report.
            let (mut known, mut is_heard) = (0, false);
            let (mut sent, mut arrived) = (0, 0);
            let mut heard = Heard::between(at(0), at(0), TIMEOUT);
            for turn in 0..30 {
                if turn == 0 || below(10) == 0 {
                    let since = arrived;
                    let slowest = if below(2) == 0 { timeout / 2 } else { timeout / 20 };
                    known = since + below(slowest);
                    arrived = known + below(slowest);
                    (sent, is_heard, next_report) = (arrived, false, known + below(report));
                    heard = Heard::between(at(since), at(arrived), TIMEOUT);
                    let (until, ends) = (heard.until(), at(known + timeout));
                    assert!(until < ends, "connected from {known} to {arrived}: {until:?}, {ends:?}");
                }
                sent += match below(8) {
                    0 => below(timeout),
                    1 => below(timeout / 4),
                    2 => timeout / 9 + below(timeout / 200),
                    _ => timeout / 12 + below(timeout / 200),
                };
                // In order, however late.
                arrived =
                    arrived.max(sent + if below(6) == 0 { below(timeout / 2) } else { below(timeout / 200) });
                while next_report <= arrived {
                    if is_heard {
                        (known, is_heard) = (next_report, false);
                    }
                    next_report += report;
                }
                if arrived >= known + timeout {
                    break;
                }
                is_heard = true;
                heard.answered(Heartbeat { sent: at(sent), answered: at(arrived + below(timeout / 200)) });
                let (until, ends) = (heard.until(), at(known + timeout));
                assert!(until < ends, "reports every {report}, at {arrived}: {until:?}, {ends:?}");
                least_spare = least_spare.min(u64::try_from(ends.since(until).as_micros()).unwrap());
            }
        }
        // It is no wider than it must be.
        assert!(least_spare < timeout / 20, "{least_spare}");
    }
}
