//! Measures how fast a queue of calls moves, in order to refuse a call that could not get its turn in time.
//!
//! No fixed length tells a burst from a flood. A queue of 10,000 calls behind one slow holder may drain in a second,
//! whereas a queue of 500 calls that serves ten a second will not drain within `wait`. Nothing is refused until the queue
//! has moved for a while, and a single stall does not count as slow service.

use std::{mem, time::Duration};

use crate::background::clock::Tick;

/// A shorter queue refuses no call, because its waiters cost little, and a few calls say little about its pace.
pub(crate) const MIN_LENGTH: usize = 100;

/// How long a queue must have moved before its pace counts.
const MIN_SAMPLE: Duration = Duration::from_secs(1);

/// A sample of this length is halved, so that the pace follows a change of the load.
const MAX_SAMPLE: Duration = Duration::from_secs(10);

/// The length of one queue, and its pace since it was last empty.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    length: usize,
    /// The time at which the queue served its latest call, or else got its first one.
    last_served: Option<Tick>,
    served: u32,
    /// The sum of the pauses before the served calls, apart from the longest one.
    sample: Duration,
    longest_pause: Duration,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(crate) fn join(&mut self, now: Tick) {
        if self.is_empty() {
            *self = Self { last_served: Some(now), ..Self::default() };
        }
        self.length += 1;
    }

    /// Removes a call, whether it has been served or has given up.
    pub(crate) fn leave(&mut self) {
        self.length -= 1;
    }

    /// Records that a call has got its turn.
    pub(crate) fn record_turn(&mut self, now: Tick) {
        let mut pause = now.since(self.last_served.replace(now).unwrap_or(now));
        if pause > self.longest_pause {
            mem::swap(&mut pause, &mut self.longest_pause);
        }
        self.sample += pause;
        self.served = self.served.saturating_add(1);

        if self.sample >= MAX_SAMPLE {
            self.sample /= 2;
            self.served = self.served.div_ceil(2);
            self.longest_pause = Duration::ZERO;
        }
    }

    /// Returns whether a new call would probably wait for longer than `limit`.
    pub(crate) fn exceeds(&self, limit: Duration) -> bool {
        let length = u32::try_from(self.length).unwrap_or(u32::MAX);
        self.length >= MIN_LENGTH
            && self.sample >= MIN_SAMPLE
            && (self.sample / self.served).saturating_mul(length) > limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_secs(30);

    /// Plays one queue in steps of a millisecond, and returns the numbers of refused calls and of all calls, and the
    /// greatest length. Both functions take the millisecond, and return a number of calls for that step.
    fn play(seconds: u64, arrivals: impl Fn(u64) -> u32, turns: impl Fn(u64) -> u32) -> (u32, u32, usize) {
        let mut backlog = Backlog::default();
        let (mut refused, mut calls, mut longest) = (0, 0, 0);

        for millisecond in 0..seconds * 1000 {
            let now = Tick::from_nanos(millisecond * 1_000_000);
            for _ in 0..arrivals(millisecond) {
                calls += 1;
                if backlog.exceeds(WAIT) {
                    refused += 1;
                } else {
                    backlog.join(now);
                }
            }
            longest = longest.max(backlog.length);
            for _ in 0..turns(millisecond) {
                if !backlog.is_empty() {
                    backlog.record_turn(now);
                    backlog.leave();
                }
            }
        }
        (refused, calls, longest)
    }

    fn every(period: u64) -> impl Fn(u64) -> u32 {
        move |millisecond| u32::from(millisecond.is_multiple_of(period))
    }

    #[test]
    fn a_flood_leaves_only_as_many_waiters_as_fit_into_their_wait() {
        for period in [1, 2, 4] {
            let (refused, calls, longest) = play(300, every(period), every(20));
            assert!(longest.abs_diff(1500) < 50, "{longest} calls wait for 50 turns a second");
            assert!((calls - refused).abs_diff(300 * 50 + 1500) < 50, "{refused} of {calls} are refused");
        }
    }

    #[test]
    fn a_batch_that_fits_into_its_wait_is_admitted() {
        let over_five_seconds = |millisecond| u32::from(millisecond < 5000);
        assert_eq!(play(30, over_five_seconds, every(5)).0, 0);
    }

    #[test]
    fn the_waiters_of_a_slow_holder_are_admitted() {
        let (refused, _, longest) = play(10, every(1), |_| 0);
        assert_eq!((refused, longest), (0, 10_000));
    }

    #[test]
    fn a_stall_causes_no_refusal() {
        // The first calls keep the queue from being empty, so the sample also has turns from before the stall.
        let arrivals = |millisecond| if millisecond == 0 { 500 } else { every(5)(millisecond) };
        for start in [0, 10, 500, 2000] {
            let stall = start..start + 3000;
            let turns = |millisecond| if stall.contains(&millisecond) { 0 } else { every(4)(millisecond) };
            assert_eq!(play(30, arrivals, turns).0, 0, "the stall starts after {start} ms");
        }
    }

    #[test]
    fn the_pace_follows_a_server_that_becomes_slower() {
        let mut backlog = Backlog::default();
        let mut now = Tick::from_nanos(0);
        (0..1000).for_each(|_| backlog.join(now));

        for (pause, is_too_long) in [(10, false), (100, true), (10, false)] {
            for _ in 0..60_000 / pause {
                now = now + Duration::from_millis(pause);
                backlog.record_turn(now);
            }
            assert_eq!(backlog.exceeds(WAIT), is_too_long, "a turn takes {pause} ms");
        }
    }
}
