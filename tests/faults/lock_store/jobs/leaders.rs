//! An outage of the store does not delay the next election.

use std::time::Duration;

use zklock::Locks;
use zklock_fixtures::{Events, PATIENCE, candidate, expect_that, in_time, log};
use zklock_testkit::{Postgres, Proxy};

/// With a growing pause, twelve failed attempts would take more than six minutes.
#[tokio::test]
async fn an_outage_does_not_lengthen_the_pause_before_the_next_election() {
    log::start();
    let url = Postgres::shared().await.unwrap().create_database("lead_outage").await.unwrap();
    let proxy = Proxy::start(&url).await.unwrap();
    let events = Events::default();
    let builder =
        Locks::builder(&proxy.url(&url)).session_timeout(Duration::from_secs(2)).connect_timeout(PATIENCE);
    let locks = builder.outage_wait(Duration::from_millis(10)).observer(events.clone()).await.unwrap();
    proxy.refuse();
    proxy.cut();
    let (_task, mut terms) = candidate(&locks, "/after-outage");
    expect_that("twelve attempts", || events.count("waited and unavailable") >= 12).await;
    assert_eq!(log::count(&["/after-outage", "could not join"]), 1);
    proxy.heal().unwrap();
    in_time(terms.recv()).await.unwrap();
}
