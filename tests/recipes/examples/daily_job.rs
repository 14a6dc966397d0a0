//! Checks that `examples/daily_job.rs` commits once on each local day.

use std::time::Duration;

use jiff::Timestamp;
use sqlx::PgPool;
use zklock::{JobOutcome, Locks, TestClock};
use zklock_fixtures::{Outcome, empty, until};

use self::example::{TABLE, nightly};

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../../examples/daily_job.rs"]
mod example;

/// The database needs real time, so the test advances the clock by hand. Its steps end at noon in UTC.
#[tokio::test]
async fn each_day_is_billed_once_although_a_new_store_runs_it_again() -> Outcome {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    sqlx::raw_sql(TABLE).execute(&pool).await?;

    for _ in 0..2 {
        let clock = TestClock::new();
        let locks = Locks::builder("memory:").pool(pool.clone()).test_clock(&clock).await?;
        clock.advance("2026-10-23T12:00Z".parse::<Timestamp>()?.as_duration().unsigned_abs());
        locks.schedule(nightly)?;
        run_days(&locks, &clock).await?;
    }

    let days = sqlx::query_scalar::<_, String>("SELECT day::text FROM billing_runs ORDER BY day");
    assert_eq!(days.fetch_all(&pool).await?, ["2026-10-24", "2026-10-25", "2026-10-26"]);
    Ok(())
}

/// Lets three days pass, on the second of which the clocks go back.
async fn run_days(locks: &Locks, clock: &TestClock) -> Outcome {
    let mut previous = None;
    for _ in 0..3 {
        clock.advance(Duration::from_hours(24));

        let last_run = async || locks.admin().job("/jobs/nightly").await.unwrap();
        let has_succeeded = async || {
            let run = last_run().await;
            run != previous
                && run.is_some_and(|run| run.outcome == JobOutcome::Succeeded)
                && locks.snapshot().held.is_empty()
        };
        until("the day's run", has_succeeded).await?;
        previous = last_run().await;
    }
    Ok(())
}
