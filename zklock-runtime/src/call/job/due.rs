//! The time at which a run was due, and the local dates that name a job's periods.

use std::{fmt, time::SystemTime};

use crate::store::job::time_of;

/// The length of a day in milliseconds.
pub(super) const DAY: i64 = 86_400_000;

/// The time at which a run of a job was due. A job gets it in a parameter that is marked `#[due]`, which callers do
/// not pass.
///
/// Use it to decide which day or hour the job works on. Unlike the host's clock, it stays the same if the run starts
/// late or is repeated after midnight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Due {
    /// The start of the period, in milliseconds since 1970.
    pub(super) start: i64,
    pub(super) date: Date,
}

impl Due {
    /// Returns the start of the run's period, as [`Guard::period_start`](crate::Guard::period_start) does.
    pub fn time(self) -> SystemTime {
        time_of(self.start)
    }

    /// Returns the date on which the run was due, such as `"2027-01-31"`. The date is that of the job's `zone`, or else
    /// of UTC. If the clocks have skipped the time of a daily job, the run keeps the date of that time.
    ///
    /// SQL accepts this text as a date, and chrono and jiff `parse` it.
    pub fn date(self) -> String {
        self.date.to_string()
    }
}

/// A date, as the number of days since the first of January 1970. jiff could do this, but only `cron` depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Date(pub(super) i64);

impl Date {
    /// Returns the date of a clock that shows `local` milliseconds since 1970.
    pub(super) fn of(local: i64) -> Self {
        Self(local.div_euclid(DAY))
    }

    pub(super) fn weekday(self) -> &'static str {
        let index = usize::try_from(self.0.rem_euclid(7)).unwrap_or_default();
        ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"][index]
    }
}

/// `zklock_once` stores this text, so it must not change.
impl fmt::Display for Date {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// The calendar repeats itself after 400 years, which have this many days.
        const CYCLE: i64 = 146_097;

        let february = |year: i64| 28 + i64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0));
        let mut year = 1970 + 400 * self.0.div_euclid(CYCLE);
        let mut days = self.0.rem_euclid(CYCLE);
        while days >= 337 + february(year) {
            days -= 337 + february(year);
            year += 1;
        }

        let mut month = 1;
        for length in [31, february(year), 31, 30, 31, 30, 31, 31, 30, 31, 30] {
            if days < length {
                break;
            }
            days -= length;
            month += 1;
        }
        write!(formatter, "{year:04}-{month:02}-{:02}", days + 1)
    }
}

/// Returns the time of day of a clock that shows `local` milliseconds since 1970, such as `03:00:00`. `zklock_once`
/// stores this text too.
pub(super) fn time_of_day(local: i64) -> String {
    let seconds = local.rem_euclid(DAY) / 1000;
    let time = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    match local.rem_euclid(1000) {
        0 => time,
        fraction => format!("{time}.{fraction:03}"),
    }
}

#[cfg(all(test, feature = "cron"))]
mod tests {
    use jiff::{ToSpan as _, civil::date};

    use super::*;

    #[test]
    fn dates_agree_with_jiff_in_every_year_that_a_record_can_have() {
        for (days, expected) in (-365..107_000).zip(date(1969, 1, 1).series(1.day())) {
            assert_eq!(Date(days).to_string(), expected.to_string());
        }
    }
}
