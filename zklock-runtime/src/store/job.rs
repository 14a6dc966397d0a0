//! The record of a job with `once_per`, and the one request with which every store reads and
//! changes it. The stores keep the record as a number, and `call::job` decides what to write.

use std::{
    fmt,
    sync::Weak,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Serialize, Serializer};

use crate::{background::clock::Tick, error::Error, path::LockPath};

/// The time that a request gets even if the call's `wait` is shorter. The request may have to open a
/// connection first.
pub(crate) const MIN_REQUEST_TIME: Duration = Duration::from_secs(5);

/// Asks a store to apply `change`, if there is one, and then to return the record and its clock.
/// Repeating the request is harmless, so the store does that during an outage.
#[derive(Clone, Debug)]
pub(crate) struct JobRequest {
    pub(crate) path: LockPath,
    pub(crate) change: Option<Change>,
    /// The time at which the store stops trying, and returns `Unavailable`.
    pub(crate) wait_until: Tick,
    /// Whether the request may wait behind others after `wait_until`, until `MIN_REQUEST_TIME` after the
    /// store's last reply. A long queue is no outage, but must not prolong a written `wait` (G13).
    pub(crate) outlasts_queue: bool,
    /// Whether the caller has taken the job's lock. The store prefers such requests, because the lock's
    /// `timeout` would otherwise elapse behind the first reads of thousands of other jobs.
    pub(crate) is_holder: bool,
    /// A reference that is alive while the request's call is in progress. During that time, the store
    /// writes the record back in the background if Redis loses it.
    pub(crate) call: Weak<()>,
}

impl JobRequest {
    /// Returns when the request gives up, given the time of the store's last reply for any record.
    pub(crate) fn deadline(&self, last_reply: Tick) -> Tick {
        if self.outlasts_queue { self.wait_until.max(last_reply + MIN_REQUEST_TIME) } else { self.wait_until }
    }
}

/// A compare-and-set. It stores `to` if the stored number is `from` or is missing. A reset also
/// replaces a value that is not a number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) from: i64,
    pub(crate) to: i64,
}

impl Change {
    pub(crate) fn applies_to(self, stored: Option<i64>) -> bool {
        stored.is_none_or(|stored| stored == self.from)
    }
}

/// The reply to a [`JobRequest`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobReply {
    pub(crate) stored: Option<i64>,
    /// The store's clock, in milliseconds since 1970.
    pub(crate) now: i64,
    /// A local time shortly before the store read its clock.
    pub(crate) sent: Tick,
}

/// The last run of a job. It is stored as one decimal number: `started`, followed by two digits for
/// `attempt`, three for `nonce` and one for `outcome`. A later record is a higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// The start of the run by the store's clock, in milliseconds since 1970.
    pub(crate) started: i64,
    pub(crate) attempt: u32,
    /// A random number below 1000. A call recognizes its own write by the stored value, and a
    /// holder whose lock was broken can read the clock in the same millisecond as its successor. A transactional
    /// job stores a mark of its key instead.
    pub(crate) nonce: u32,
    pub(crate) outcome: JobOutcome,
}

impl Record {
    pub(crate) const MAX_ATTEMPTS: u32 = 99;

    /// The highest `started` that fits, which is in the year 2262.
    pub(crate) const LATEST_START: i64 = i64::MAX / 1_000_000 - 1;

    /// The number with which an operator resets a job.
    pub(crate) const RESET: i64 = 0;

    /// Decodes what a store has for `path`. Returns `None` if the job has not run or was reset.
    pub(crate) fn read(path: &LockPath, stored: Option<i64>) -> Result<Option<Self>, Error> {
        let damaged = || {
            Error::config(format!(
                "the record of job \"{path}\" is damaged, so zklock cannot tell whether the job is due. Reset \
                 the record with `zklock jobs --reset PATH`, and the next call runs the job"
            ))
        };
        let number = stored.filter(|number| *number != Self::RESET);
        number.map(|number| Self::decode(number).ok_or_else(damaged)).transpose()
    }

    pub(crate) fn decode(number: i64) -> Option<Self> {
        let started = number / 1_000_000;
        let digits = u32::try_from(number % 1_000_000).ok()?;

        let outcome = match digits % 10 {
            0 => JobOutcome::Started,
            1 => JobOutcome::Succeeded,
            2 => JobOutcome::Failed,
            _ => return None,
        };
        let attempt = digits / 10_000;
        let nonce = digits / 10 % 1000;
        (attempt > 0).then_some(Self { started, attempt, nonce, outcome })
    }

    pub(crate) fn encode(self) -> i64 {
        let outcome = match self.outcome {
            JobOutcome::Started => 0,
            JobOutcome::Succeeded => 1,
            JobOutcome::Failed => 2,
        };
        self.started * 1_000_000 + i64::from(self.attempt * 10_000 + self.nonce * 10 + outcome)
    }

    pub(crate) fn to_public(self) -> JobRecord {
        JobRecord { started: self.start_time(), attempt: self.attempt, outcome: self.outcome }
    }

    pub(crate) fn start_time(self) -> SystemTime {
        time_of(self.started)
    }
}

/// Parses the text of a stored number. Any other spelling, such as `+1`, gives a number that counts
/// as damaged, because a compare-and-set on the text would never match it.
pub(super) fn parse(text: &[u8]) -> i64 {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
    number.filter(|number| number.to_string().as_bytes() == text).unwrap_or(-1)
}

/// Converts a duration to the unit of the record.
pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Converts a number of milliseconds, and ignores its sign.
pub(crate) fn duration_of(millis: i64) -> Duration {
    Duration::from_millis(millis.unsigned_abs())
}

/// Converts milliseconds since 1970. With a test clock, the first period of a cron pattern can start before 1970.
pub(crate) fn time_of(millis: i64) -> SystemTime {
    if millis < 0 { UNIX_EPOCH - duration_of(millis) } else { UNIX_EPOCH + duration_of(millis) }
}

/// The last run of a [job](crate::OncePerJob). Returned by [`Admin::job`](crate::Admin::job).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct JobRecord {
    /// The time at which the run started, by the store's clock.
    ///
    /// The field is serialized as `started_ms`, in milliseconds since the Unix epoch.
    #[serde(rename = "started_ms", serialize_with = "serialize_start")]
    pub started: SystemTime,
    /// The number of the attempt, counted from 1. A transactional job has 99 if the run may have committed a part of
    /// its work, and starts again at 1 after a shutdown.
    pub attempt: u32,
    /// How the run has ended, as far as the store knows.
    pub outcome: JobOutcome,
}

fn serialize_start<S: Serializer>(time: &SystemTime, serializer: S) -> Result<S::Ok, S::Error> {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default()).serialize(serializer)
}

/// The outcome in a [`JobRecord`]. It is displayed and serialized in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobOutcome {
    /// The run has stored no outcome. It is still running if it holds the job's lock, and was
    /// interrupted otherwise.
    Started,
    /// The body returned `Ok`.
    Succeeded,
    /// The body returned `Err`.
    Failed,
}

impl fmt::Display for JobOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Started => "started",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
        })
    }
}

#[cfg(test)]
mod tests {
    mod writes;

    use super::*;

    #[test]
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    fn replies_to_other_requests_prolong_only_a_default_wait() {
        let wait_until = Tick::now();
        let last_reply = wait_until + MIN_REQUEST_TIME;
        let request = |outlasts_queue| JobRequest {
            path: "/job".parse().unwrap(),
            change: None,
            wait_until,
            outlasts_queue,
            is_holder: false,
            call: Weak::new(),
        };

        assert_eq!(request(true).deadline(last_reply), last_reply + MIN_REQUEST_TIME);
        assert_eq!(request(false).deadline(last_reply), wait_until);
    }

    #[test]
    fn a_record_has_the_documented_digits() {
        let record =
            Record { started: 1_800_000_000_123, attempt: 7, nonce: 45, outcome: JobOutcome::Failed };
        assert_eq!(record.encode().to_string(), concat!("1800000000123", "07", "045", "2"));
        let highest = Record { started: Record::LATEST_START, attempt: 99, nonce: 999, ..record };
        for record in [record, highest] {
            assert_eq!(Record::decode(record.encode()), Some(record));
        }
    }

    #[test]
    fn other_numbers_are_not_records() {
        for number in [-1, -1_000_000, -10_001, 1, 42, 10_003, i64::MIN, i64::MAX] {
            assert_eq!(Record::decode(number), None, "{number}");
        }
    }
}
