//! Sends single batches to PostgreSQL, without a driver.

use std::sync::Arc;

use super::super::Postgres;
use crate::store::{
    queue::{
        server::GrantState,
        tests::batch::{self, Process, request},
    },
    sql::options::Options,
};

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_batch_whose_heartbeat_does_not_fit_is_ignored() {
    let url = zklock_testkit::Postgres::shared().await.unwrap().create_database("batches").await.unwrap();
    batch::ignores_a_batch_whose_heartbeat_does_not_fit(at(&url)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_batch_grants_a_released_path_only_once() {
    let url = zklock_testkit::Postgres::shared().await.unwrap().create_database("batches").await.unwrap();
    batch::grants_a_released_path_only_once(at(&url)).await;
}

/// After an asynchronous commit, a crash could forget a grant whose holder is still at work.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_grant_is_committed_synchronously_whatever_the_default_is() {
    let server = zklock_testkit::Postgres::shared().await.unwrap();
    let url = server.create_database("batches").await.unwrap();
    let (_, name) = url.rsplit_once('/').unwrap();
    server.sql(&url, &format!("ALTER DATABASE \"{name}\" SET synchronous_commit = off")).await.unwrap();
    let mut process = Process::connect(at(&url)).await;

    let column = "ALTER TABLE zklock_line ADD setting text DEFAULT current_setting('synchronous_commit')";
    server.sql(&url, column).await.unwrap();
    let reply = process.send(&request(1)).await;

    assert!(matches!(reply.statuses[0].turn, GrantState::Granted(_)), "{reply:?}");
    assert_eq!(server.sql(&url, "SELECT setting FROM zklock_line").await.unwrap(), "on");
}

fn at(url: &str) -> Postgres {
    Postgres::new(Options::Own(Arc::new(url.parse().unwrap())), true)
}
