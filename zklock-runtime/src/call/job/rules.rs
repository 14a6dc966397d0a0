//! Decides whether a call runs a job. This module does no I/O. All times are milliseconds since 1970
//! by the store's clock, unless stated otherwise. A caller's clock can only delay a start briefly.

use crate::store::job::{JobOutcome, Record};

/// The longest time by which a call may come before its period.
const MAX_EARLY: i64 = 10_000;

/// The options of a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) period: i64,
    pub(super) attempts: u32,
}

/// What a call has read from the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) last: Option<Record>,
    pub(super) now: i64,
    /// How long the request took. The store may have read the record this much later than its clock.
    pub(super) delay: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// A run that started in the call's period, or later, has succeeded.
    Succeeded,
    /// This run was the last attempt, and has not succeeded so far.
    Exhausted(Record),
    /// The call may run the body, once it holds the lock and has stored this start.
    Start { started: i64, attempt: u32 },
}

impl Rules {
    /// Returns the start of the period to which a call belongs that was made at `called`.
    ///
    /// A call shortly before a boundary belongs to the next period. A scheduler whose clock is a
    /// little ahead would otherwise find the previous success, and the run would be missed.
    pub(super) fn period_of_call(self, called: i64) -> i64 {
        self.period_at(called + self.tolerance())
    }

    /// Returns how long a call sleeps until its period begins at `due`.
    ///
    /// It also waits for a host whose clock, `host_now`, is slightly behind, because a body that reads
    /// that clock would work on the previous period. It ignores a clock that is further behind.
    pub(super) fn time_until(self, due: i64, now: i64, host_now: i64) -> i64 {
        let by_store = (due - now).max(0);
        let by_host = due - host_now;
        if by_host <= by_store + self.tolerance() { by_store.max(by_host) } else { by_store }
    }

    /// Decides for a call whose period starts at `due`.
    pub(super) fn decide(self, due: i64, reading: Reading) -> Decision {
        // If the clock was set back while the call waited, do not write a record from the future.
        let due = if self.is_in_future(due, reading) { self.period_at(reading.now) } else { due };
        let counts = |last: &Record| last.started >= due && !self.is_in_future(last.started, reading);
        match reading.last.filter(counts) {
            Some(last) if last.outcome == JobOutcome::Succeeded => Decision::Succeeded,
            Some(last) if last.attempt >= self.attempts => Decision::Exhausted(last),
            // A start never moves back with the clock, or its period would get new attempts.
            Some(last) => {
                Decision::Start { started: reading.now.max(last.started), attempt: last.attempt + 1 }
            }
            None => Decision::Start { started: reading.now.max(due), attempt: 1 },
        }
    }

    /// Returns whether a run of a period before `due` still has no outcome after more than a whole period.
    pub(super) fn is_behind_hanging_run(self, due: i64, reading: Reading) -> bool {
        reading.last.is_some_and(|last| {
            last.outcome == JobOutcome::Started && last.started < due.min(reading.now - self.period)
        })
    }

    /// Returns whether `time` must come from a wrong clock. A record with such a time is ignored,
    /// because it would stop the job until then.
    pub(super) fn is_in_future(self, time: i64, reading: Reading) -> bool {
        time > reading.now + reading.delay + self.period
    }

    /// Returns the start of the period that contains `time`.
    pub(super) fn period_at(self, time: i64) -> i64 {
        time - time.rem_euclid(self.period)
    }

    /// Returns the difference between a host's clock and the store's for which a call allows.
    fn tolerance(self) -> i64 {
        (self.period / 10).min(MAX_EARLY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_waits_only_briefly_for_a_slow_host_clock() {
        let rules = Rules { period: 86_400_000, attempts: 1 };
        // The times of the store and the host count from the start of the period.
        for (store, host, sleep) in [
            (5, 5, 0),
            (5, -495, 495),
            (-2000, -2500, 2500),
            (-2000, 60_000, 2000),
            (0, -10_000, 10_000),
            (0, -10_001, 0),
            (-2000, -3_600_000, 2000),
        ] {
            let due = rules.period;
            assert_eq!(rules.time_until(due, due + store, due + host), sleep, "{store} {host}");
        }
    }
}
