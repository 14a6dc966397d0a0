//! The lines of the log that say when a job runs, and which of its periods have had no success.

use std::iter::successors;

use super::rules::{JobKind, Reading, Rules};
use crate::{
    observe::{CallInfo, log},
    store::job::{JobOutcome, Record, duration_of},
};

/// A run is late after this many milliseconds, or after half of a shorter period.
const LATE: i64 = 60_000;

/// Logs how a schedule has read its pattern. `since` is the moment of the job's first scheduling.
pub(super) fn next_times(job: &CallInfo, rules: &Rules, since: Option<i64>, reading: Reading) {
    let CallInfo { function, path, .. } = job;
    let periods = &rules.periods;
    let period = periods.at(reading.now);

    let times = successors(Some(period.end), |&time| Some(periods.at(time).end));
    let next = times.take(5).map(|time| periods.describe(time)).collect::<Vec<_>>().join(", ");
    log!(info: function, %path, next, "this job is scheduled");

    if rules.is_skipped(since, reading) {
        log!(info: function, %path, due = periods.describe(period.start), "this job skips its current period, \
            which began before the job was first scheduled with these times");
    }
}

/// Logs what is wrong with a record that was read under the lock.
pub(super) fn last_run(job: &CallInfo, rules: &Rules, reading: Reading) {
    let Some(Record { started, attempt, outcome, .. }) = reading.last else { return };
    let CallInfo { function, path, .. } = job;
    if rules.is_in_future(started, reading) {
        log!(warn: function, %path, started_ms = started, "the record of this job is more than a period \
            in the future, so zklock replaces it and runs the job; check the clock of the lock store");
    } else if outcome == JobOutcome::Started && rules.kind == JobKind::Repeated && attempt < rules.attempts {
        log!(info: function, %path, started_ms = started, attempt, "the last run of this job was \
            interrupted, so zklock repeats it, unless it has committed");
    } else if outcome == JobOutcome::Started {
        log!(warn: function, %path, started_ms = started, attempt, "the last run of this job was \
            interrupted, or could not store its outcome; check how much of its work was done");
    }
}

/// Logs the delay of a scheduled run, and the periods since the `last` run. Only the process that has stored `start`
/// knows that no other one has run them. `since` is the first scheduling of a job that has never started.
pub(super) fn scheduled_start(
    job: &CallInfo,
    rules: &Rules,
    since: Option<i64>,
    last: Option<Record>,
    start: Record,
) {
    let CallInfo { function, path, .. } = job;
    let periods = &rules.periods;
    let period = periods.at(start.started);

    if let Some(last) = last.filter(|last| last.started < period.start)
        && last.outcome != JobOutcome::Succeeded
        && rules.kind != JobKind::Plain
    {
        log!(warn: function, %path, due = periods.describe(periods.at(last.started).start), "a period of this \
            job has ended without a known commit, and is not repeated; check whether its work is missing");
    }

    let previous = last.map(|last| last.started).or(since.map(|since| since - 1));
    if let Some(first) = previous.map(|time| periods.at(time).end).filter(|first| *first < period.start) {
        let last = periods.describe(periods.at(period.start - 1).start);
        log!(warn: function, %path, first = periods.describe(first), last, "this job has skipped periods, because \
            no instance started it in time; check for downtime, a long run or an overloaded host");
    }

    let delay = start.started - period.start;
    if start.attempt == 1 && delay > LATE.min((period.end - period.start) / 2) {
        log!(warn: function, %path, due = periods.describe(period.start), delay = ?duration_of(delay),
            "this job starts late");
    }
}
