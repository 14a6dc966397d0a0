//! Runs a job with `at_least` under failures. Users have copied this code from the guide of 0.1.7.

use std::{cell::Cell, time::Duration};

use tokio::time::{Instant, sleep};
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{Outcome, PATIENCE, patient, soon, until};
use zklock_testkit::Proxy;

use crate::queue::store::{Store, at, running_redis};

// The outer error is about this lock, and the inner error comes from the work.
#[zk_lock(path = "/jobs/report", wait = "0s", at_least = "30s", timeout = "4m")]
async fn report() -> Result<anyhow::Result<()>, Error> {
    Ok(write_report().await)
}

async fn tick(due: Instant) -> anyhow::Result<()> {
    let mut outage = None;
    // Stop well before `at_least` has passed, or the job could run twice.
    while due.elapsed() < Duration::from_secs(20) {
        match report().await {
            Err(error @ Error::Unavailable { .. }) => outage = Some(error.to_string()),
            // An attempt that has timed out may still have the lock, so ask once more.
            Err(Error::Busy { .. }) if outage.is_some() => outage = None,
            Err(Error::Busy { .. }) => return Ok(()),
            result => return result?,
        }
        sleep(Duration::from_secs(1)).await;
    }
    anyhow::bail!("{}", outage.as_deref().unwrap_or("this instance was too late"))
}

async fn write_report() -> anyhow::Result<()> {
    for _ in 0..2 {
        let Err(error) = upload().await else { return Ok(()) };
        eprintln!("the upload failed, and will be repeated: {error:#}");
        sleep(Duration::from_secs(5)).await;
    }
    upload().await
}

thread_local! {
    static UPLOADS: Cell<u32> = const { Cell::new(0) };
    /// The errors with which the next uploads fail.
    static FAILURES: Cell<Vec<Error>> = const { Cell::new(Vec::new()) };
}

#[expect(clippy::unused_async, reason = "the guide's code awaits this function")]
async fn upload() -> anyhow::Result<()> {
    UPLOADS.set(UPLOADS.get() + 1);
    let mut failures = FAILURES.take();
    let failure = failures.pop();
    FAILURES.set(failures);
    failure.map_or(Ok(()), |error| Err(error.into()))
}

#[tokio::test(start_paused = true)]
async fn the_error_of_an_inner_call_is_retried_in_the_body_and_then_reported() -> Outcome {
    for error in ["busy", "unavailable"].map(Error::for_test) {
        for (failures, reported) in [(2, None), (3, Some(error.to_string()))] {
            UPLOADS.set(0);
            FAILURES.set(vec![error.clone(); failures]);
            let result = patient("memory:").await?.scope(tick(Instant::now())).await;
            assert_eq!((result.err().map(|error| error.to_string()), UPLOADS.get()), (reported, 3));
        }
    }
    Ok(())
}

/// Runs a tick whose time for attempts does not run out on a slow machine.
async fn patient_tick(locks: &Locks) -> anyhow::Result<()> {
    locks.scope(tick(Instant::now() + PATIENCE)).await
}

#[tokio::test]
async fn the_job_runs_once_after_a_restart_of_redis() -> Outcome {
    let server = running_redis(&[]).await?;
    let connect = || at(&server.url()).session_timeout(Duration::from_secs(6));
    let (first, second) = (connect().await?, connect().await?);
    server.restart().await?;
    tokio::try_join!(patient_tick(&first), patient_tick(&second))?;
    assert_eq!(UPLOADS.get(), 1);
    Ok(())
}

#[tokio::test]
async fn an_instance_that_was_cut_off_does_not_repeat_the_job() -> Outcome {
    let store = Store::postgres().await?;
    let proxy = Proxy::start(&store.url).await?;
    let (first, second) =
        (at(&store.url).session_timeout(PATIENCE).await?, at(&proxy.url(&store.url)).await?);
    proxy.refuse();
    proxy.cut();
    patient_tick(&first).await?;
    let outage = async {
        // This attempt starts after that of the tick, and so it also fails later.
        second.mutex("/other").try_acquire().await.unwrap_err();
        Ok(proxy.heal()?)
    };
    tokio::try_join!(biased; patient_tick(&second), outage)?;
    assert_eq!(UPLOADS.get(), 1);
    Ok(())
}

#[tokio::test]
async fn a_long_outage_is_reported_and_no_attempt_follows_it() -> Outcome {
    let store = Store::postgres().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).await?;
    proxy.refuse();
    proxy.cut();
    let tick_after = |seconds| locks.scope(tick(Instant::now() - Duration::from_secs(seconds)));
    let is_reported = async || format!("{:#}", tick_after(19).await.unwrap_err()).contains("no answer");
    until("the report of the outage", is_reported).await?;
    proxy.heal()?;
    drop(soon("the reconnect", locks.mutex("/other").acquire()).await?);
    tick_after(20).await.unwrap_err();
    assert_eq!(UPLOADS.get(), 0);
    Ok(())
}
