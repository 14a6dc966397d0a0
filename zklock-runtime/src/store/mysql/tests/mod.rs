//! Tests the store on MariaDB.

mod batch;
mod interruption;
mod wakeup;

use super::*;
use crate::store::{queue::tests::revival, sql::tests::position};

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_position_lists_the_front_of_its_queue_on_mariadb() {
    let server = zklock_testkit::MariaDb::shared().await.unwrap();
    let url = server.create_database("positions").await.unwrap();

    let options = Options::Own(Arc::new(url.parse().unwrap()));
    let server = MySql { options, migrate: true, location: OnceLock::new() };
    position::lists_the_front_of_a_queue(server).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_removal_spares_a_session_that_has_revived_on_mariadb() {
    let server = zklock_testkit::MariaDb::shared().await.unwrap();
    let url = server.create_database("revival").await.unwrap();

    let options = Options::Own(Arc::new(url.parse().unwrap()));
    let server = MySql { options, migrate: true, location: OnceLock::new() };
    revival::spares_a_session_that_has_revived(server).await;
}

/// A server that restarts within the second in which it started would repeat its `UUID_SHORT()`
/// values, and therefore its tokens.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_server_grants_nothing_in_the_second_of_its_start() {
    let server = zklock_testkit::MariaDb::start().await.unwrap();
    let url = server.create_database("young").await.unwrap();
    for _ in 0..3 {
        server.restart().await.unwrap();
        let locks = crate::Locks::connect(&url).await.unwrap();
        assert_ne!(server.sql(&url, "SHOW GLOBAL STATUS LIKE 'Uptime'").await.unwrap(), "Uptime\t0");
        locks.close().await;
    }
}
