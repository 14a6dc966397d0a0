//! Sends single batches to SQLite and waits for its wakeups, without a driver.

use std::{sync::Arc, time::Duration};

use sqlx::sqlite::SqliteConnectOptions;
use tokio::time::timeout;
use zklock_testkit::Folder;

use super::super::{Location, Sqlite};
use crate::{
    background::clock::Tick,
    store::queue::{
        server::{AwaitedTurn, Batch, GrantState, Server, Wakeup},
        tests::batch::{self, LIMIT, Process, request},
    },
};

#[tokio::test]
async fn g01_a_batch_whose_heartbeat_does_not_fit_is_ignored() {
    batch::ignores_a_batch_whose_heartbeat_does_not_fit(in_folder(&folder())).await;
}

#[tokio::test]
async fn g01_a_batch_grants_a_released_path_only_once() {
    batch::grants_a_released_path_only_once(in_folder(&folder())).await;
}

#[tokio::test]
async fn g01_a_new_entry_is_behind_the_holder_although_the_counter_is_lower() {
    let folder = folder();
    let mut process = Process::connect(in_folder(&folder)).await;
    process.send(&request(1)).await;

    process.connection.run(|| sqlx::query("UPDATE zklock_line SET ticket = 100")).await.unwrap();
    let reply = process.send(&request(2)).await;
    assert!(matches!(reply.statuses[0].turn, GrantState::Behind { ahead: 100, .. }), "{reply:?}");
}

#[tokio::test]
async fn a_change_of_the_file_wakes_a_distant_waiter_only_after_its_pause() {
    const PAUSE: Duration = Duration::from_millis(250);

    let folder = folder();
    let mut holder = Process::connect(in_folder(&folder)).await;
    let mut waiter = Process::connect(in_folder(&folder)).await;
    holder.send(&request(1)).await;
    waiter.send(&request(1)).await;
    holder.send(&Batch { leaves: vec![1], ..Batch::default() }).await;

    let start = Tick::now();
    let awaited = AwaitedTurn { not_before: start + PAUSE, last_change: start };
    let wakeup = timeout(LIMIT, waiter.server.wakeup(&mut waiter.connection, Some(awaited))).await.unwrap();

    assert!(matches!(wakeup, Ok(Wakeup::AnyEntry)), "{wakeup:?}");
    // Tokio's timers use another clock than `Tick`, so allow for a small difference.
    assert!(start.elapsed() >= PAUSE * 9 / 10, "woken after {:?}", start.elapsed());
}

/// Returns a folder with an empty database.
fn folder() -> Folder {
    let folder = Folder::create("batches").unwrap();
    std::fs::write(folder.path().join("shop.db"), "").unwrap();
    folder
}

fn in_folder(folder: &Folder) -> Sqlite {
    let data = SqliteConnectOptions::new().filename(folder.path().join("shop.db"));
    let location = Location::beside(&data);
    Sqlite { data, location, migrate: true, highest_run: Arc::default() }
}
