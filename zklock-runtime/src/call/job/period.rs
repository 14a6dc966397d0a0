//! Divides time into the periods of a job. All times are milliseconds since 1970.

#[cfg(feature = "cron")]
use std::sync::Arc;
use std::{
    fmt,
    ops::{Range, RangeInclusive},
    time::Duration,
};

#[cfg(feature = "cron")]
use super::calendar::Calendar;
use super::{
    Timing,
    due::{DAY, Date, Due, time_of_day},
};
use crate::store::job::millis;

/// The attribute checks its literals against the same range.
const LENGTHS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(366 * 24);

/// A valid [`Timing`]. Each period ends where the next one starts.
#[derive(Clone, Debug)]
pub(super) enum Periods {
    /// Periods of this length, counted from 1970.
    Fixed(i64),
    #[cfg(feature = "cron")]
    Cron(Arc<Calendar>),
}

impl Periods {
    /// Checks `timing`. An error continues a sentence whose subject is the job.
    pub(super) fn new(timing: &Timing) -> Result<Self, String> {
        match timing {
            Timing::OncePer(length) if LENGTHS.contains(length) => Ok(Self::Fixed(millis(*length))),
            Timing::OncePer(length) => {
                Err(format!("has a period of {length:?}; choose one between 1 second and 366 days"))
            }
            #[cfg(feature = "cron")]
            Timing::Cron { pattern, zone } => Ok(Self::Cron(Calendar::new(pattern, zone)?.into())),
        }
    }

    /// Returns the period that contains `time`.
    pub(super) fn at(&self, time: i64) -> Range<i64> {
        match self {
            Self::Fixed(length) => {
                let start = time - time.rem_euclid(*length);
                start..start + length
            }
            #[cfg(feature = "cron")]
            Self::Cron(calendar) => calendar.cron.period_at(time),
        }
    }

    /// Returns the length of the period that contains `time`.
    pub(super) fn length_at(&self, time: i64) -> i64 {
        let period = self.at(time);
        period.end - period.start
    }

    /// Returns the due time of the period that contains `time`.
    pub(super) fn due_at(&self, time: i64) -> Due {
        let start = self.at(time).start;
        let local = self.local_time(start);
        // Greenland's clocks skip from 23:00 to midnight. A run for 23:30 then starts on the next day, and must not use
        // up that day's key.
        let is_postponed = self.only_time_of_day().is_some_and(|planned| local.rem_euclid(DAY) < planned);
        Due { start, date: Date::of(if is_postponed { local - DAY } else { local }) }
    }

    /// Returns the `once` key of the period that contains `time`. `zklock_once` stores this text, so it must not change.
    pub(super) fn key_at(&self, time: i64) -> String {
        let Due { start, date } = self.due_at(time);
        if self.is_dated() {
            date.to_string()
        } else {
            format!("{}T{}Z", Date::of(start), time_of_day(start))
        }
    }

    /// Returns whether at most one period starts on each date, so that the date identifies that period.
    pub(super) fn is_dated(&self) -> bool {
        matches!(self, Self::Fixed(DAY..)) || self.only_time_of_day().is_some()
    }

    /// Returns `time` as the log shows it, such as `Sun 2027-01-31 03:00:00 Europe/Berlin`.
    pub(super) fn describe(&self, time: i64) -> String {
        let zone = match self {
            Self::Fixed(_) => "UTC",
            #[cfg(feature = "cron")]
            Self::Cron(calendar) => calendar.zone_name(),
        };
        let local = self.local_time(time);
        let date = Date::of(local);
        format!("{} {date} {} {zone}", date.weekday(), time_of_day(local))
    }

    /// Returns what the clocks in the job's zone show at `time`.
    pub(super) fn local_time(&self, time: i64) -> i64 {
        match self {
            Self::Fixed(_) => time,
            #[cfg(feature = "cron")]
            Self::Cron(calendar) => calendar.local_time(time),
        }
    }

    fn only_time_of_day(&self) -> Option<i64> {
        match self {
            Self::Fixed(_) => None,
            #[cfg(feature = "cron")]
            Self::Cron(calendar) => calendar.only_time_of_day,
        }
    }
}

/// The stores keep a hash of this text, so it must not change.
impl fmt::Display for Periods {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(length) => write!(formatter, "{length}"),
            #[cfg(feature = "cron")]
            Self::Cron(calendar) => calendar.cron.fmt(formatter),
        }
    }
}

#[cfg(all(test, feature = "cron", feature = "sqlx"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "clippy recognizes only a plain `cfg(test)` as test code")]

    use jiff::Timestamp;

    use super::*;

    fn cron(pattern: &str, zone: &str) -> Periods {
        Periods::new(&Timing::Cron { pattern: pattern.to_owned(), zone: zone.to_owned() }).unwrap()
    }

    fn at(time: &str) -> i64 {
        time.parse::<Timestamp>().unwrap().as_millisecond()
    }

    #[test]
    fn g14_the_key_of_a_period_has_the_documented_form() {
        for (periods, key) in [
            (cron("0 3 * * *", "Europe/Berlin"), "2026-06-01"),
            (cron("0 1 * * *", "Europe/Berlin"), "2026-06-02"),
            (cron("@monthly", "Asia/Tokyo"), "2026-06-01"),
            (cron("0 3,15 * * *", "Europe/Berlin"), "2026-06-01T13:00:00Z"),
            (cron("*/30 0 3 * * *", "UTC"), "2026-06-01T03:00:30Z"),
            (Periods::Fixed(DAY), "2026-06-01"),
            (Periods::Fixed(DAY / 24), "2026-06-01T23:00:00Z"),
            (Periods::Fixed(1500), "2026-06-01T23:30:01.500Z"),
        ] {
            assert_eq!(periods.key_at(at("2026-06-01T23:30:02Z")), key, "{periods}");
        }
    }

    #[test]
    fn g14_a_daily_job_has_one_key_for_each_date_when_the_clocks_change() {
        for zone in
            ["Europe/Berlin", "America/Havana", "America/Nuuk", "America/Santiago", "Australia/Lord_Howe"]
        {
            for pattern in ["0 0 * * *", "15 2 * * *", "30 23 * * *"] {
                let periods = cron(pattern, zone);
                let mut time = at("2025-01-01T12:00Z");
                let first = periods.due_at(time).date;
                for day in first.0..first.0 + 365 {
                    assert_eq!(periods.key_at(time), Date(day).to_string(), "{periods}");
                    time = periods.at(time).end;
                }
            }
        }
    }
}
