//! The checks of `once_per` that run on every store.

use std::{cell::Cell, time::SystemTime};

use tokio::{
    sync::{mpsc, oneshot},
    try_join,
};
use zklock_fixtures::jobs::YEAR;

use super::{Site, cases::close, service::FullService};
use crate::support::{Outcome, SOON, until};

const SUCCEEDED: &str = "/jobs/succeeded";
const FAILED: &str = "/jobs/failed";
const SCHEDULED: &str = "/jobs/scheduled";

/// A job succeeds once in its period, whether `B` calls it after the run of `A` or during that run.
pub(super) async fn runs_once<A: FullService, B: FullService>(site: &Site) -> Outcome {
    const PATH: &str = "/jobs/running";

    let a = A::connect(site, "a").await?;
    let b = B::connect(site, "b").await?;
    store_records(&a).await?;
    continue_from_records(&b).await?;
    assert!(!runs(&a, FAILED).await?, "the job has run again after its second attempt had succeeded");

    let (enter, entered) = oneshot::channel();
    let body = async {
        enter.send(()).expect("the test is waiting");
        until("B to queue up", async || a.sees_queued("b", PATH).await).await.unwrap();
    };
    let first = async { Outcome::Ok(a.job(PATH, true, Box::pin(body)).await?) };
    let second = async {
        entered.await?;
        runs(&b, PATH).await
    };
    assert_eq!(try_join!(first, second)?, (true, false));
    close(a, b).await
}

/// Leaves the records of a success and of a failure, and returns their starts. The committed dumps contain
/// these records, so they must stay as they are.
pub(super) async fn store_records(service: &impl FullService) -> Outcome<[SystemTime; 2]> {
    assert!(runs(service, SUCCEEDED).await?);
    let failed = service.job(FAILED, false, Box::pin(async {})).await;
    assert_eq!(failed.map_err(|error| error.kind), Err("body"));

    Ok([service.job_record(SUCCEEDED).await?.0, service.job_record(FAILED).await?.0])
}

/// Checks that `service` skips the job that has succeeded, and makes the second attempt of the other job.
pub(super) async fn continue_from_records(service: &impl FullService) -> Outcome {
    assert!(!runs(service, SUCCEEDED).await?, "the job has run again after its success");

    let (_, attempt, outcome) = service.job_record(FAILED).await?;
    assert_eq!((attempt, outcome.as_str()), (1, "failed"));
    assert!(runs(service, FAILED).await?, "the job has no second attempt");
    let (_, attempt, outcome) = service.job_record(FAILED).await?;
    assert_eq!((attempt, outcome.as_str()), (2, "succeeded"));
    Ok(())
}

/// Lets the previous release schedule a new yearly job, which leaves the record of its first scheduling.
pub(super) async fn store_first_scheduling(site: &Site) -> Outcome {
    async fn body(_: &old_zklock::Guard) -> Result<(), old_zklock::Error> {
        Ok(())
    }

    let old = old_zklock::Locks::builder(&site.locks).await?;
    let job = old.mutex(SCHEDULED).timeout(SOON).once_per(YEAR);
    old.schedule(move || job.clone().run(body))?;

    let is_stored = async || {
        let list = old_zklock::__private::list_jobs(&old.admin(), SCHEDULED, drop).await;
        list.expect("the jobs can be listed").records.contains_key(SCHEDULED)
    };
    until("the first scheduling", is_stored).await?;
    old.close().await;
    Ok(())
}

/// Checks that today's schedule runs the job at once, because the restored first scheduling precedes the current period.
/// A schedule that ignored that record would wait for the next period.
pub(super) async fn continue_from_first_scheduling(site: &Site) -> Outcome {
    let new = zklock::Locks::builder(&site.locks).migrate(site.migrate).await?;
    let list = zklock::__private::list_jobs(&new.admin(), SCHEDULED, drop).await?;
    assert!(list.records[SCHEDULED].is_only_scheduled());

    let (report, mut runs) = mpsc::unbounded_channel();
    let job = new.mutex(SCHEDULED).timeout(SOON).once_per(YEAR);
    new.schedule(move || {
        let report = report.clone();
        job.clone().run(async move |_: &zklock::Guard| Outcome::Ok(report.send(())?))
    })?;

    runs.recv().await.ok_or("the schedule has ended")?;
    new.close().await;
    Ok(())
}

/// Calls a job with a body that succeeds, and returns whether the body has run.
async fn runs(service: &impl FullService, path: &str) -> Outcome<bool> {
    let has_run = Cell::new(false);
    let reported = service.job(path, true, Box::pin(async { has_run.set(true) })).await?;
    assert_eq!(reported, has_run.get());
    Ok(reported)
}
