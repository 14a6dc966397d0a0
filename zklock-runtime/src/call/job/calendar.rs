//! The local times of a cron pattern.

use jiff::{
    Timestamp,
    tz::{TimeZone, TimeZoneDatabase},
};

use super::{cron::Cron, due::DAY};

/// A pattern, and what its periods need to get their dates.
#[derive(Debug)]
pub(super) struct Calendar {
    pub(super) cron: Cron,
    zone: TimeZone,
    /// The pattern's time in milliseconds after midnight, if the pattern fires at most daily.
    pub(super) only_time_of_day: Option<i64>,
}

impl Calendar {
    /// Checks a pattern and a zone. An error continues a sentence whose subject is the job.
    pub(super) fn new(pattern: &str, zone: &str) -> Result<Self, String> {
        let cron = Cron::new(pattern, zone)?;
        let zone =
            TimeZoneDatabase::bundled().get(zone).map_err(|error| format!("has no valid zone: {error}"))?;

        // A pattern has the same times on all its days, and no change of the clocks moves them in UTC. The period around
        // the last moment of 1969 ends at the first time of such a day.
        let in_utc = Cron::new(pattern, "UTC")?;
        let first = in_utc.period_at(in_utc.period_at(-1).end);
        let only_time_of_day = (first.end - first.start >= DAY).then_some(first.start % DAY);
        Ok(Self { cron, zone, only_time_of_day })
    }

    /// Returns what the zone's clocks show at `time`. Both values are milliseconds since 1970.
    pub(super) fn local_time(&self, time: i64) -> i64 {
        let Ok(instant) = Timestamp::from_second(time.div_euclid(1000)) else { return time };
        time + 1000 * i64::from(self.zone.to_offset(instant).seconds())
    }

    pub(super) fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }
}
