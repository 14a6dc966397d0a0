//! Tests the store on SQLite.

mod batch;

use super::*;
use crate::store::{queue::tests::revival, sql::tests::position};

#[tokio::test]
async fn a_position_lists_the_front_of_its_queue() {
    let folder = zklock_testkit::Folder::create("positions").unwrap();
    position::lists_the_front_of_a_queue(server_in(&folder)).await;
}

#[tokio::test]
async fn g01_a_removal_spares_a_session_that_has_revived() {
    let folder = zklock_testkit::Folder::create("revival").unwrap();
    revival::spares_a_session_that_has_revived(server_in(&folder)).await;
}

fn server_in(folder: &zklock_testkit::Folder) -> Sqlite {
    let file = folder.path().join("shop.db");
    std::fs::write(&file, "").unwrap();

    let data = SqliteConnectOptions::new().filename(file);
    let location = Location::beside(&data);
    Sqlite { data, location, migrate: true, highest_run: Arc::default() }
}
