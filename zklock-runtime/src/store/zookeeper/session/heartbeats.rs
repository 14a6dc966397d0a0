//! Derives a session's deadline from its answered heartbeats.

use std::{collections::VecDeque, time::Duration};

use crate::background::clock::Tick;

/// Computes from the answered heartbeats how long the leader is certain to keep a session.
///
/// A reply does not prove that the session was extended. Only the leader extends sessions, and
/// followers report their active sessions to it only every half tick. A tick is at most half a
/// session timeout. A follower that is cut off just after it replies never reports that heartbeat.
/// After a gap in the heartbeats, the leader may therefore know nothing newer than the start of the
/// gap.
///
/// In ZooKeeper 3.8.0, `Leader.lead` pings the followers every half tick, and `Learner.ping`
/// replies with the active sessions.
/// `the_lease_always_ends_before_the_leader_can_expire_the_session` below tests the calculation.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    timeout: Duration,
    /// The answered heartbeats, starting with the last one that has certainly been reported to the
    /// leader.
    beats: VecDeque<Heartbeat>,
    /// Whether the first element of `beats` is the connect request instead of a real heartbeat. The
    /// difference matters because followers report heartbeats to the leader with a delay, whereas
    /// the leader handles a connect request at once.
    is_new: bool,
    until: Tick,
}

/// An answered heartbeat. The server received it at some time between `sent` and `answered`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heartbeat {
    pub(crate) sent: Tick,
    pub(crate) answered: Tick,
}

impl Heartbeats {
    /// Starts to track a session after a connect or reconnect. `since` must be a time before the
    /// request was sent or handled.
    ///
    /// The leader starts the session's timeout when it handles that request, and its reply may
    /// arrive much later. The deadline is therefore never later than `since` plus the timeout.
    pub(crate) fn anew(since: Tick, timeout: Duration) -> Self {
        Self::between(since, Tick::now(), timeout)
    }

    fn between(since: Tick, now: Tick, timeout: Duration) -> Self {
        let beats = VecDeque::from([Heartbeat { sent: since, answered: now }]);
        let until =
            (now + without_slack(timeout * 3 / 4, timeout)).min(since + without_slack(timeout, timeout));
        Self { timeout, beats, is_new: true, until }
    }

    /// Returns the longest interval between heartbeats, a ninth of the session timeout.
    /// [`Self::answered`] treats more than an eighth as a gap in the heartbeats, so a ninth leaves
    /// room for delays.
    pub(crate) fn interval(timeout: Duration) -> Duration {
        timeout / 9
    }

    /// Returns the longest pause between a heartbeat's reply and the next heartbeat. After a gap,
    /// the deadline can be extended only once heartbeats have been answered for a quarter of the
    /// session timeout. Three of these pauses add up to exactly that time.
    pub(crate) fn pause(timeout: Duration) -> Duration {
        timeout / 12
    }

    pub(crate) fn until(&self) -> Tick {
        self.until
    }

    /// Returns whether further heartbeats can extend the deadline before it is reached.
    pub(crate) fn lasts(&self) -> bool {
        // The deadline moves next when the second heartbeat in the list has certainly reached the
        // leader, which followers inform with a delay. Assume that this takes a third of the
        // timeout, and check that the deadline does not pass first.
        let next = self.beats.get(1).or(self.beats.front());
        next.is_some_and(|next| next.answered + self.timeout / 3 < self.until)
    }

    /// Records an answered heartbeat, and extends the deadline if possible.
    pub(crate) fn answered(&mut self, beat: Heartbeat) {
        let timeout = self.timeout;

        // Replies that arrive together are processed in any order, so keep the list sorted.
        self.beats.insert(self.beats.partition_point(|other| other.sent <= beat.sent), beat);
        let Some(&last) = self.beats.back() else { return };

        let is_reported = |beat: &Heartbeat| last.sent.since(beat.answered) >= timeout / 4;
        while self.beats.get(1).is_some_and(is_reported) {
            self.beats.pop_front();
            self.is_new = false;
        }
        let Some(first) = self.beats.front().filter(|first| is_reported(first)) else { return };

        // Followers report active sessions to the leader at least every quarter of the timeout. If
        // our heartbeats had no gap, the leader has therefore heard of this session within a
        // quarter of the timeout before the last heartbeat. After a gap, we can rely only on the
        // oldest heartbeat in the list.
        let is_silence = |(one, next): (&Heartbeat, &Heartbeat)| next.answered.since(one.sent) > timeout / 8;
        let until = if self.is_new || self.beats.iter().zip(self.beats.iter().skip(1)).any(is_silence) {
            first.sent + without_slack(timeout, timeout)
        } else {
            last.sent + without_slack(timeout * 3 / 4, timeout)
        };
        self.until = self.until.max(until);
    }
}

/// Shortens `time` by 1% of `timeout`, and at least 20 ms, to allow for clock drift.
pub(crate) fn without_slack(time: Duration, timeout: Duration) -> Duration {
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
    fn the_lease_ends_well_before_the_session_can_expire() {
        let valid = |timeout| Heartbeats::between(at(0), at(0), timeout).until().since(at(0));
        assert_eq!(valid(Duration::from_secs(4)), Duration::from_millis(2960));
        assert_eq!(valid(Duration::from_millis(10)), Duration::ZERO);
    }

    #[test]
    fn steady_heartbeats_keep_the_lease_for_three_quarters_of_the_timeout() {
        let mut heard = Heartbeats::between(at(0), at(0), TIMEOUT);
        let interval = u64::try_from(Heartbeats::interval(TIMEOUT).as_micros()).unwrap();
        for beat in 0..100 {
            let sent = beat * interval;
            heard.answered(Heartbeat { sent: at(sent), answered: at(sent + 5_000) });
            let lasts = heard.until().since(at(sent));
            assert!(beat <= 2 || lasts == Duration::from_millis(7400), "{beat}: {lasts:?}");
            assert!(heard.beats.len() < 5);
        }
    }

    /// Simulates answered heartbeats from `sent` on. Returns whether the lease stays valid once it
    /// is valid, which is from the start if `is_valid` is set.
    fn keeps(mut heard: Heartbeats, mut sent: Tick, mut is_valid: bool) -> bool {
        for _ in 0..10 {
            is_valid |= heard.lasts();
            let answered = sent + Duration::from_millis(20);
            if is_valid && answered >= heard.until() {
                return false;
            }
            heard.answered(Heartbeat { sent, answered });
            sent = answered + Heartbeats::pause(TIMEOUT);
        }
        is_valid
    }

    #[test]
    fn a_lock_that_outlives_an_outage_is_kept() {
        for tenths in 0..=7 {
            let back = at(0) + TIMEOUT * tenths / 10;
            assert!(keeps(Heartbeats::between(at(0), back, TIMEOUT), back, true), "{tenths}");
        }
    }

    #[test]
    fn a_lock_granted_after_a_slow_connect_or_an_outage_is_kept() {
        for tenths in 0..=15 {
            let back = at(0) + TIMEOUT * tenths / 10;
            assert!(keeps(Heartbeats::between(at(0), back, TIMEOUT), back, false), "connect: {tenths}");
            let mut stopped = Heartbeats::between(at(0), at(0), TIMEOUT);
            stopped.answered(Heartbeat { sent: back, answered: back });
            assert!(keeps(stopped, back + Heartbeats::pause(TIMEOUT), false), "silence: {tenths}");
        }
    }

    /// Simulates a follower that reports to the leader periodically and may be cut off just after
    /// any reply. The session sometimes moves to another follower, whose connect reply is delayed.
    #[test]
    fn the_lease_always_ends_before_the_leader_can_expire_the_session() {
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
            // `known` is the time at which the leader last heard of the session. `is_heard` says
            // whether the follower has received a heartbeat that it has not reported yet.
            let (mut known, mut is_heard) = (0, false);
            let (mut sent, mut arrived) = (0, 0);
            let mut heard = Heartbeats::between(at(0), at(0), TIMEOUT);
            for turn in 0..30 {
                if turn == 0 || below(10) == 0 {
                    let since = arrived;
                    let slowest = if below(2) == 0 { timeout / 2 } else { timeout / 20 };
                    known = since + below(slowest);
                    arrived = known + below(slowest);
                    (sent, is_heard, next_report) = (arrived, false, known + below(report));
                    heard = Heartbeats::between(at(since), at(arrived), TIMEOUT);
                    let (until, ends) = (heard.until(), at(known + timeout));
                    assert!(until < ends, "connected from {known} to {arrived}: {until:?}, {ends:?}");
                }
                sent += match below(8) {
                    0 => below(timeout),
                    1 => below(timeout / 4),
                    2 => timeout / 9 + below(timeout / 200),
                    _ => timeout / 12 + below(timeout / 200),
                };
                // Heartbeats arrive in order, however late they are.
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
        // The safety margin is no larger than necessary.
        assert!(least_spare < timeout / 20, "{least_spare}");
    }
}
