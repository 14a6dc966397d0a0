//! A schedule that starts during an outage of its store.

use std::time::Duration;

use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{Events, Outcome, empty, expect_that, jobs::until_listed, log, with_long_limits};
use zklock_testkit::Proxy;

#[zk_lock(path = "/jobs/outage", once_per = "366d", timeout = "1m")]
async fn yearly() -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn a_new_job_outlasts_an_outage_without_raising_its_alert() -> Outcome {
    log::start();
    let (url, _owner) = empty::postgres().await?;
    let direct = with_long_limits(&url).await?;
    let proxy = Proxy::start(&url).await?;
    proxy.refuse();

    let events = Events::default();
    let builder = Locks::builder(&proxy.url(&url)).outage_wait(Duration::from_millis(100));
    let locks = builder.observer(events.clone()).connect_lazy()?;
    locks.schedule(yearly)?;
    expect_that("the warning", || log::count(&["cannot start for now", "/jobs/outage"]) > 0).await;

    proxy.heal()?;
    until_listed(&direct, "/jobs/outage").await?;
    let events = events.take();
    assert!(!events.iter().any(|event| event.starts_with("JobChecked")), "{events:?}");
    Ok(())
}
