//! The times at which a job with `cron` runs, on a simulated clock.

use std::time::Duration;

use jiff::{Timestamp, ToSpan as _, civil::date, tz::TimeZone};
use tokio::time::sleep;
use zklock::{Error, Guard, Locks, TestClock, zk_lock};
use zklock_fixtures::{Outcome, on_clock};

use super::Runs;

#[zk_lock(path = "/job", cron = pattern, zone = zone, timeout = "1m", skip(pattern, zone, runs))]
async fn job(pattern: &str, zone: &str, runs: Runs, #[guard] guard: &Guard) -> Result<(), Error> {
    runs.push_period(guard);
    Ok(())
}

#[zk_lock(path = "/job", cron = "0 3 * * *", timeout = "1m", skip(runs))]
async fn in_utc(runs: Runs, #[guard] guard: &Guard) -> Result<(), Error> {
    runs.push_period(guard);
    Ok(())
}

/// Returns locks whose store's clock shows `start`.
async fn at(start: &str) -> Outcome<(Locks, TestClock)> {
    let clock = TestClock::new();
    let locks = on_clock(&clock).await?;
    clock.advance(start.parse::<Timestamp>()?.as_duration().unsigned_abs());
    Ok((locks, clock))
}

fn schedule(locks: &Locks, pattern: &'static str, zone: &'static str, runs: &Runs) -> Result<(), Error> {
    let runs = runs.clone();
    locks.schedule(move || job(pattern, zone, runs.clone()))
}

/// Returns the periods of `runs` as local times in `format`.
fn times(runs: &Runs, zone: &str, format: &str) -> Vec<String> {
    let zoned = |second: u64| Timestamp::from_second(second.cast_signed()).unwrap().in_tz(zone).unwrap();
    runs.all().into_iter().map(|second| zoned(second).strftime(format).to_string()).collect()
}

/// Schedules the job twice at `start`, and returns the periods that run within `hours`.
async fn simulate(pattern: &'static str, zone: &'static str, start: &str, hours: u64) -> Outcome<Runs> {
    let (locks, _) = at(start).await?;
    let runs = Runs::default();
    schedule(&locks, pattern, zone, &runs)?;
    schedule(&locks, pattern, zone, &runs)?;

    sleep(Duration::from_secs(hours * 3600 - 1)).await;
    locks.close().await;
    Ok(runs)
}

#[tokio::test(start_paused = true)]
async fn a_year_runs_each_time_once_in_three_zones() -> Outcome {
    // Each zone skips its time on the given day, and Berlin and Havana repeat it on another. The year is long
    // past, so that no update of the zones changes its rules.
    for (zone, pattern, time, skipped, instead) in [
        ("Europe/Berlin", "30 2 * * *", "02:30", date(2025, 3, 30), "03:00"),
        ("America/Havana", "0 0 * * *", "00:00", date(2025, 3, 9), "01:00"),
        ("Australia/Lord_Howe", "15 2 * * *", "02:15", date(2025, 10, 5), "02:30"),
    ] {
        let start = date(2025, 1, 1).to_zoned_datetime(TimeZone::get(zone)?)?.timestamp();
        let runs = simulate(pattern, zone, &start.to_string(), 365 * 24).await?;

        let line = |day| format!("{day} {}", if day == skipped { instead } else { time });
        let expected: Vec<_> = date(2025, 1, 1).series(1.day()).take(365).map(line).collect();
        assert_eq!(times(&runs, zone, "%F %R"), expected, "{zone}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn named_hours_run_once_and_every_hour_keeps_its_pace_when_the_clocks_change() -> Outcome {
    let (spring, autumn) = ("2026-03-29T00:00Z", "2026-10-25T00:00Z");
    for (pattern, start, expected) in [
        ("30 2,14 * * *", spring, "03:00+0200"),
        ("30 2,14 * * *", autumn, "02:30+0200"),
        ("*/30 2 * * *", autumn, "02:00+0200 02:30+0200"),
        ("30 * * * *", spring, "01:30+0100 03:30+0200"),
        ("30 * * * *", autumn, "02:30+0200 02:30+0100"),
    ] {
        let runs = simulate(pattern, "Europe/Berlin", start, 2).await?;
        assert_eq!(times(&runs, "Europe/Berlin", "%R%z").join(" "), expected, "{pattern}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_patterns_of_spring_keep_their_meaning() -> Outcome {
    // The month starts on a Sunday.
    for (pattern, expected) in [
        ("15 30 9 2 * ?", "02 09:30:15"),
        ("0 0 9 ? * MON", "02 09:00:00, 09 09:00:00, 16 09:00:00, 23 09:00:00"),
        ("0 0 9 ? * 7", "01 09:00:00, 08 09:00:00, 15 09:00:00, 22 09:00:00"),
        ("0 0/30 8 3 * *", "03 08:00:00, 03 08:30:00"),
        ("0 0 0 */10 * *", "01 00:00:00, 11 00:00:00, 21 00:00:00"),
        ("0 0 0 L * *", "28 00:00:00"),
        ("0 0 0 LW * *", "27 00:00:00"),
        ("0 0 0 1W * *", "02 00:00:00"),
        ("0 0 0 ? * 5#2", "13 00:00:00"),
        ("0 0 0 * * THUL", "26 00:00:00"),
        ("0 0 0 1-7 * +TUE", "03 00:00:00"),
        ("@monthly", "01 00:00:00"),
    ] {
        let runs = simulate(pattern, "UTC", "2026-02-01T00:00Z", 28 * 24).await?;
        assert_eq!(times(&runs, "UTC", "%d %T").join(", "), expected, "{pattern}");
    }
    Ok(())
}

#[tokio::test]
async fn a_wrong_pattern_or_zone_fails_when_it_is_scheduled_or_called() {
    let locks = Locks::memory();
    for (pattern, zone, cause) in [
        ("", "UTC", "needs five fields"),
        ("0 3 * *", "UTC", "needs five fields"),
        ("0 0 3 * * ? 2030", "UTC", "if it is a year"),
        ("0 24 * * *", "UTC", "out of bounds"),
        ("? 3 * * *", "UTC", "illegal character"),
        ("0 0 0 L-3 * *", "UTC", "`L` for the last day"),
        ("@reboot", "UTC", "not supported"),
        ("0 0 30 2 *", "UTC", "no date matches"),
        ("0 0 0 13 * FRI", "UTC", "\"both\" in Spring"),
        ("0 0 */2 * MON", "UTC", "\"both\" in Spring"),
        ("0 0 0 * * */2", "UTC", "from Monday in Spring"),
        ("0 3 * * *", "Berlin", "unknown zone \"Berlin\""),
        ("0 3 * * *", "", "unknown zone"),
        ("0 3 * * *", "Etc/Unknown", "unknown zone"),
    ] {
        let runs = Runs::default();
        let scheduled = schedule(&locks, pattern, zone, &runs);
        let called = locks.scope(job(pattern, zone, runs.clone())).await;

        for error in [scheduled.unwrap_err(), called.unwrap_err()] {
            assert!(matches!(error, Error::Config { .. }) && error.to_string().contains(cause), "{error}");
        }
        assert!(runs.all().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_deployment_at_noon_closes_no_day_and_downtime_repeats_only_the_latest_time() -> Outcome {
    let (locks, clock) = at("2026-06-01T12:00Z").await?;
    let runs = Runs::default();
    let noted = runs.clone();
    locks.schedule(move || in_utc(noted.clone()))?;

    sleep(Duration::from_hours(1)).await;
    assert!(runs.all().is_empty());

    clock.advance(Duration::from_hours(3 * 24));
    sleep(Duration::from_hours(1)).await;
    assert_eq!(times(&runs, "UTC", "%d %R"), ["04 03:00"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_direct_call_runs_once_for_the_latest_time() -> Outcome {
    let (locks, clock) = at("1970-01-01T00:00Z").await?;
    let job = locks.mutex("/job").timeout(None).cron("0 3 * * *", "UTC");
    let mut periods = Vec::new();

    for _ in 0..3 {
        let body = async |guard: &Guard| {
            periods.push(Timestamp::try_from(guard.period_start().unwrap())?.to_string());
            Outcome::Ok(())
        };
        job.clone().run(body).await?;
        clock.advance(Duration::from_hours(2));
    }
    assert_eq!(periods, ["1969-12-31T03:00:00Z", "1970-01-01T03:00:00Z"]);
    Ok(())
}
