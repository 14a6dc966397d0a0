//! Tests the store on PostgreSQL.

mod batch;

use super::*;
use crate::store::{queue::tests::revival, sql::tests::position};

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_position_lists_the_front_of_its_queue() {
    let server = zklock_testkit::Postgres::shared().await.unwrap();
    let url = server.create_database("positions").await.unwrap();

    let options = Options::Own(Arc::new(url.parse().unwrap()));
    position::lists_the_front_of_a_queue(Postgres::new(options, true)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_removal_spares_a_session_that_has_revived() {
    let server = zklock_testkit::Postgres::shared().await.unwrap();
    let url = server.create_database("revival").await.unwrap();

    let options = Options::Own(Arc::new(url.parse().unwrap()));
    revival::spares_a_session_that_has_revived(Postgres::new(options, true)).await;
}
