//! The periods of a cron pattern. croner and jiff do the calendar, and this module refuses the patterns on whose meaning
//! Unix and Spring disagree. `mistakes` says what to write in place of the syntax of other schedulers.

mod mistakes;
#[cfg(test)]
mod tests;

use std::{fmt, ops::Range};

use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::{
    Timestamp,
    tz::{TimeZone, TimeZoneDatabase},
};

/// Follows the parser's own error, which often names neither the field nor a remedy.
const SYNTAX: &str = "write the minute (0-59), hour (0-23), day (1-31), month (1-12) and weekday (0-7 or `MON`), each \
    as `*`, `5`, `1-5`, `*/5` or a list of those. A sixth field is the second, and comes first";

/// A pattern in a time zone.
#[derive(Debug)]
pub(super) struct Cron {
    times: croner::Cron,
    zone: TimeZone,
    /// The pattern and the zone as written, with single spaces.
    text: String,
}

impl Cron {
    /// Checks a pattern and a zone. An error continues a sentence whose subject is the job.
    pub(super) fn new(pattern: &str, zone: &str) -> Result<Self, String> {
        let fields: Vec<_> = pattern.split_whitespace().collect();
        let times =
            parse(&fields).map_err(|problem| format!("has the cron pattern {pattern:?}, {problem}"))?;
        let text = format!("{} {zone}", fields.join(" "));

        // Hosts with different zone files would disagree on the periods, and a container may have no such files.
        let found = TimeZoneDatabase::bundled().get(zone).ok().filter(|zone| !zone.is_unknown());
        let zone = found.ok_or_else(|| {
            format!("has the unknown zone {zone:?}; write an IANA name, such as \"Europe/Berlin\" or \"UTC\"")
        })?;

        let cron = Self { times, zone, text };
        match cron.find_period(0) {
            Some(_) => Ok(cron),
            None => Err(format!("has the cron pattern {pattern:?}, which no date matches")),
        }
    }

    /// Returns the period from the last time that is not after `time` to the next one.
    pub(super) fn period_at(&self, time: i64) -> Range<i64> {
        // A valid pattern has no year, so it recurs. The search therefore fails only if the store's clock is thousands
        // of years off, and `store_start` refuses to run a job by such a clock.
        self.find_period(time).unwrap_or(time..time + 1000)
    }

    fn find_period(&self, time: i64) -> Option<Range<i64>> {
        let second = Timestamp::from_second(time.div_euclid(1000)).ok()?.to_zoned_datetime(self.zone.clone());
        let start = self.times.find_previous_occurrence(&second, true).ok()?;
        let end = self.times.find_next_occurrence(&second, false).ok()?;
        Some(start.timestamp().as_millisecond()..end.timestamp().as_millisecond())
    }
}

/// Parses the fields of a pattern. An error is a relative clause.
fn parse(fields: &[&str]) -> Result<croner::Cron, String> {
    if let Some(mistake) = mistakes::find(fields) {
        return Err(mistake);
    }

    let is_nickname = matches!(fields, [name] if name.starts_with('@'));
    if !is_nickname && !matches!(fields.len(), 5 | 6) {
        return Err(
            "which needs five fields (minute, hour, day, month and weekday), or six with the second first"
                .to_owned(),
        );
    }

    // Sloppy ranges allow Spring's `0/15`.
    let parse_with = |rule| {
        let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true).fixed_time_rule(rule);
        parser
            .build()
            .parse(&fields.join(" "))
            .map_err(|error| format!("which is invalid ({error}); {SYNTAX}"))
    };

    // A pattern that names hours fires once for each local time, also if the clocks repeat or skip that time. By default,
    // croner 5.1.3 does that only for a single time of day (`determine_job_type`). A pattern for every hour follows the
    // real time instead, or its job would pause while the clocks repeat an hour.
    let mut times = parse_with(FixedTimeRule::All)?;
    if times.pattern.hours.values().len() == 24 {
        times = parse_with(FixedTimeRule::SingleValue)?;
    }

    match fields {
        [.., day, _, weekday] => check_days(day, weekday).map(|()| times).map_err(str::to_owned),
        _ => Ok(times),
    }
}

fn check_days(day: &str, weekday: &str) -> Result<(), &'static str> {
    let is_restricted = |field| !matches!(field, "*" | "?");
    if weekday.contains('/') {
        Err(
            "whose step counts the weekdays from Sunday in Unix, but from Monday in Spring; list the days, as in \
             `MON,WED,FRI`",
        )
    } else if is_restricted(day) && is_restricted(weekday) && !weekday.starts_with('+') {
        Err(
            "whose day and weekday mean \"either\" in Unix, but \"both\" in Spring; write `*` for one of them, or put \
             `+` before the weekday to require both",
        )
    } else {
        Ok(())
    }
}

impl fmt::Display for Cron {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}
