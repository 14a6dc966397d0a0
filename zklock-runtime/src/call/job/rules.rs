//! Decides whether a call runs a job. This module does no I/O. All times are milliseconds since 1970
//! by the store's clock, unless stated otherwise. A caller's clock can only delay a start briefly.

use super::{due::Date, period::Periods};
use crate::store::job::{JobOutcome, Record};

/// The longest time by which a call may come before its period.
const MAX_EARLY: i64 = 10_000;

/// The nonces from this one on mark the runs of transactional jobs. Such a job needs no random nonce, because its key
/// keeps two runs apart.
const FIRST_MARK: u32 = 990;

/// The mark of a transactional run whose key is no date. The lower marks repeat after nine days.
const UNDATED_MARK: u32 = 999;

/// The time between the starts of two scheduled attempts, if their period is long enough.
const ATTEMPT_GAP: i64 = 300_000;

/// The options of a job.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) periods: Periods,
    pub(super) attempts: u32,
    pub(super) kind: JobKind,
}

/// Says whether a job commits its period, and is therefore safe to repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// The job has no transaction.
    Plain,
    /// The job is `transactional`, and has the option `attempts`.
    Limited,
    /// The job is `transactional`, and is repeated until it commits. Its `attempts` are 99, a number that only a run
    /// with a possible partial commit gets.
    Repeated,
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
    pub(super) fn period_of_call(&self, called: i64) -> i64 {
        let period = self.periods.at(called);
        if called + self.tolerance(called) < period.end { period.start } else { period.end }
    }

    /// Returns how long a call sleeps until its period begins at `due`.
    ///
    /// It also waits for a host whose clock, `host_now`, is slightly behind, because a body that reads
    /// that clock would work on the previous period. It ignores a clock that is further behind.
    pub(super) fn time_until(&self, due: i64, now: i64, host_now: i64) -> i64 {
        let by_store = (due - now).max(0);
        let by_host = due - host_now;
        if by_host <= by_store + self.tolerance(now) { by_store.max(by_host) } else { by_store }
    }

    /// Decides for a call whose period starts at `due`.
    pub(super) fn decide(&self, due: i64, reading: Reading) -> Decision {
        // If the clock was set back while the call waited, do not write a record from the future.
        let due = if self.is_in_future(due, reading) { self.periods.at(reading.now).start } else { due };
        let counts = |last: &Record| last.started >= due && !self.is_in_future(last.started, reading);
        match reading.last.filter(counts) {
            Some(last) if last.outcome == JobOutcome::Succeeded => Decision::Succeeded,
            Some(last) if last.attempt >= self.attempts || !self.may_repeat(last) => {
                Decision::Exhausted(last)
            }
            // A start never moves back with the clock, or its period would get new attempts.
            Some(last) => {
                let highest = self.attempts - u32::from(self.kind == JobKind::Repeated);
                Decision::Start {
                    started: reading.now.max(last.started),
                    attempt: highest.min(last.attempt + 1),
                }
            }
            None => Decision::Start { started: reading.now.max(due), attempt: 1 },
        }
    }

    /// Returns the nonce for a run that starts at `started`.
    pub(super) fn nonce(&self, started: i64, random: u32) -> u32 {
        match self.kind {
            JobKind::Plain => random % FIRST_MARK,
            _ if self.periods.is_dated() => mark_of(self.periods.due_at(started).date),
            _ => UNDATED_MARK,
        }
    }

    /// Returns whether this job may follow `last`, an unfinished run that another version of the job may have started.
    ///
    /// A version without a transaction may have done half of the work, which no key covers. A version with an earlier
    /// time of day may already work on the next date. This version would find its own key committed, and store a success
    /// that ends the repeats of that date.
    fn may_repeat(&self, last: Record) -> bool {
        let follows_date = || last.nonce == mark_of(Date(self.periods.due_at(last.started).date.0 - 1));
        self.kind == JobKind::Plain
            || last.nonce == self.nonce(last.started, 0)
            || self.periods.is_dated() && follows_date()
    }

    /// Returns when a schedule should call the job. It skips the periods that have started before `since`.
    pub(super) fn next_scheduled_call(&self, since: Option<i64>, reading: Reading) -> i64 {
        let period = self.periods.at(reading.now);
        match (self.decide(period.start, reading), reading.last) {
            (Decision::Start { attempt: 2.., .. }, Some(last)) => self.next_attempt(last).min(period.end),
            (Decision::Start { .. }, _) if !self.is_skipped(since, reading) => reading.now,
            _ => period.end,
        }
    }

    /// Returns whether the current period has had no run, and gets none because it has started before `since`.
    pub(super) fn is_skipped(&self, since: Option<i64>, reading: Reading) -> bool {
        let start = self.periods.at(reading.now).start;
        since.is_some_and(|since| start < since && !self.is_in_future(since, reading))
            && matches!(self.decide(start, reading), Decision::Start { attempt: 1, .. })
            && !reading.last.is_some_and(|last| self.is_next_date(start, last))
    }

    /// Returns whether a transactional job has last run on the date before that of the period at `start`. A deployment at
    /// 03:30 that moves such a job from 04:00 to 03:00 would otherwise lose the day. Any other last run may belong to a
    /// pattern for other dates, whose keys do not cover this period.
    fn is_next_date(&self, start: i64, last: Record) -> bool {
        self.kind != JobKind::Plain
            && self.periods.is_dated()
            && Date::of(self.periods.local_time(last.started)) == self.periods.due_at(start - 1).date
    }

    /// Returns when a schedule may start the attempt after `last`. All processes compute the same time from the record,
    /// and the remaining attempts fit into the period.
    pub(super) fn next_attempt(&self, last: Record) -> i64 {
        if self.kind == JobKind::Repeated {
            return last.started + self.growing_gap(last);
        }

        let time_left = self.periods.at(last.started).end - last.started;
        let attempts_left = self.attempts.saturating_sub(last.attempt);
        last.started + (time_left / i64::from(attempts_left + 1)).min(ATTEMPT_GAP)
    }

    /// Returns the time between the start of `last` and its repeat, which doubles from one second.
    fn growing_gap(&self, last: Record) -> i64 {
        if last.attempt == 1 && last.outcome == JobOutcome::Started {
            return 0;
        }
        let longest = (self.periods.length_at(last.started) / 10).min(ATTEMPT_GAP);
        (500 << last.attempt.min(16)).min(longest)
    }

    /// Returns whether a run of a period before `due` still has no outcome after more than a whole period.
    pub(super) fn is_behind_hanging_run(&self, due: i64, reading: Reading) -> bool {
        let period_ago = reading.now - self.periods.length_at(reading.now);
        reading
            .last
            .is_some_and(|last| last.outcome == JobOutcome::Started && last.started < due.min(period_ago))
    }

    /// Returns whether `time` must come from a wrong clock. A record with such a time is ignored,
    /// because it would stop the job until then.
    pub(super) fn is_in_future(&self, time: i64, reading: Reading) -> bool {
        let ahead = time - reading.now - reading.delay;
        ahead > 0 && ahead > self.periods.length_at(reading.now)
    }

    /// Returns the difference between a host's clock and the store's for which a call allows.
    fn tolerance(&self, now: i64) -> i64 {
        (self.periods.length_at(now) / 10).min(MAX_EARLY)
    }
}

fn mark_of(date: Date) -> u32 {
    let day = date.0.rem_euclid(i64::from(UNDATED_MARK - FIRST_MARK));
    FIRST_MARK + u32::try_from(day).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_waits_only_briefly_for_a_slow_host_clock() {
        let due = 86_400_000;
        let rules = Rules { periods: Periods::Fixed(due), attempts: 1, kind: JobKind::Plain };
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
            assert_eq!(rules.time_until(due, due + store, due + host), sleep, "{store} {host}");
        }
    }

    const DAY: i64 = 86_400_000;
    const REPEATED: Rules = Rules { periods: Periods::Fixed(DAY), attempts: 99, kind: JobKind::Repeated };

    fn record(started: i64, attempt: u32, outcome: JobOutcome) -> Record {
        Record { started, attempt, nonce: REPEATED.nonce(started, 0), outcome }
    }

    #[test]
    fn g14_a_transactional_job_repeats_no_plain_run_and_no_run_of_a_later_date() {
        let plain = Rules { kind: JobKind::Plain, ..REPEATED };
        let due = 9 * DAY;
        let repeats = |nonce, outcome| {
            let last = Some(Record { nonce, ..record(due + 5, 1, outcome) });
            matches!(REPEATED.decide(due, Reading { last, now: due + 9, delay: 0 }), Decision::Start { .. })
        };

        for outcome in [JobOutcome::Started, JobOutcome::Failed] {
            assert!((0..2000).all(|random| !repeats(plain.nonce(due, random), outcome)));
            let by_date = [due - DAY, due, due + DAY].map(|day| repeats(REPEATED.nonce(day, 0), outcome));
            assert_eq!(by_date, [true, true, false]);
        }
    }

    #[test]
    fn a_transactional_job_is_repeated_with_growing_pauses_until_its_period_ends() {
        let mut last = record(0, 1, JobOutcome::Failed);
        let mut starts = Vec::new();
        while last.started < DAY {
            starts.push(last.started / 1000);
            let now =
                REPEATED.next_scheduled_call(None, Reading { last: Some(last), now: last.started, delay: 0 });
            let Decision::Start { started, attempt } =
                REPEATED.decide(0, Reading { last: Some(last), now, delay: 0 })
            else {
                panic!("no attempt follows {last:?}")
            };
            last = record(started, attempt, JobOutcome::Failed);
        }

        assert_eq!(starts[..12], [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811, 1111]);
        assert_eq!((starts.len(), last.attempt), (296, 98));
    }

    #[test]
    fn changed_times_skip_a_date_unless_a_transactional_job_has_run_on_the_date_before() {
        let is_skipped = |rules: &Rules, day| {
            let last = Some(record(day * DAY + 5, 1, JobOutcome::Succeeded));
            rules.is_skipped(Some(9 * DAY + 5), Reading { last, now: 9 * DAY + 9, delay: 0 })
        };

        assert!(!is_skipped(&REPEATED, 8));
        assert!(is_skipped(&REPEATED, 7));
        assert!(is_skipped(&Rules { kind: JobKind::Plain, ..REPEATED }, 8));
        assert!(is_skipped(&Rules { periods: Periods::Fixed(DAY / 2), ..REPEATED }, 8));
    }

    #[test]
    fn a_first_scheduling_from_a_wrong_clock_stops_no_job() {
        let rules = Rules { periods: Periods::Fixed(1000), attempts: 1, kind: JobKind::Plain };
        let reading = Reading { last: None, now: 5500, delay: 0 };
        assert_eq!(rules.next_scheduled_call(Some(5400), reading), 6000);
        assert_eq!(rules.next_scheduled_call(Some(9000), reading), 5500);
    }
}
