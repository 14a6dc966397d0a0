//! Every store keeps the moment of a job's first scheduling.

use std::time::{Duration, SystemTime};

use zklock::{Error, Guard, Locks};
use zklock_fixtures::{Outcome, World, expect_that, jobs::YEAR, jobs::until_listed, on_every_store, until};

use super::{Runs, reset};

on_every_store! {
    a_new_job_waits_for_its_first_time_unless_it_is_reset
    a_first_time_that_no_process_saw_is_made_up
}

fn schedule(locks: &Locks, path: &str, period: Duration, runs: &Runs) -> Result<(), Error> {
    let job = locks.mutex(path).timeout(None).once_per(period);
    let runs = runs.clone();
    locks.schedule(move || {
        let runs = runs.clone();
        job.clone().run(async move |guard: &Guard| {
            runs.push_period(guard);
            Ok::<_, Error>(())
        })
    })
}

async fn a_new_job_waits_for_its_first_time_unless_it_is_reset(world: World) -> Outcome {
    // No valid path is longer.
    let path = &format!("/{}", "a".repeat(479));
    let first = world.locks().await?;
    let runs = Runs::default();
    schedule(&first, path, YEAR, &runs)?;
    until_listed(&first, path).await?;
    assert_eq!(first.admin().job(path.as_str()).await?, None);

    reset(&first, path).await?;
    schedule(&world.locks().await?, path, YEAR, &runs)?;
    expect_that("a run", || !runs.all().is_empty()).await;
    until_listed(&first, path).await
}

/// The second process has not seen the first time, but finds the moment that the first process has stored.
async fn a_first_time_that_no_process_saw_is_made_up(world: World) -> Outcome {
    if !world.is_shared_by_processes() {
        return Ok(());
    }
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let period = Duration::from_secs(1);
    let second = world.locks().await?;

    // A slow machine may reach the store only in a later period, so the test repeats until it has seen one in time.
    let mut round = 0;
    let is_made_up = async || {
        round += 1;
        let path = &format!("/jobs/{round}");
        let first = world.locks().await.unwrap();
        schedule(&first, path, period, &Runs::default()).unwrap();
        until_listed(&second, path).await.unwrap();
        first.close().await;

        let stopped = now();
        expect_that("the next period", || now() > stopped).await;
        let restarted = now();
        let runs = Runs::default();
        schedule(&second, path, period, &runs).unwrap();
        expect_that("a run", || !runs.all().is_empty()).await;
        runs.all()[0] == restarted
    };
    until("a run for the period of the restart", is_made_up).await
}
