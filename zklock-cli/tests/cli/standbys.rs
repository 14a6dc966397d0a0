//! More processes wait for a job than may stay in its queue.

use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::process::Signal;
use tokio::time::sleep;
use zklock::sqlx::{self, SqlitePool};
use zklock_testkit::{Proxy, wait_until};

use crate::support::{BINARY, DEADLINE, Running, Site, Store, finish_try};

on_every_store!(a_disconnected_standby_gets_the_result);

/// With this timeout, a standby polls at least once a second.
const YEARLY: &str = "--once-per 366d --timeout 4m";

/// Starts a run that ends with `code` when it is finished, and four standbys whose programs end likewise.
async fn crowd(site: &Site, options: &str, code: u8) -> (Running, [Running; 4]) {
    let mut holder = Running::start(site.run(options, &format!("echo started; cat; exit {code}")));
    holder.line().await;
    let queued = [(); 4].map(|()| Running::start(site.run(options, &format!("exit {code}"))));
    site.wait_for_queue(5).await;
    (holder, queued)
}

/// Starts another standby, and waits until it has decided to disconnect.
async fn polling(site: &Site, options: &str) -> Running {
    let mut command = site.command("sh");
    command.arg("-c").arg(format!("exec '{BINARY}' run /job -v {options} -- sh -c 'echo >> ran' 2>&1"));
    let mut standby = Running::start(command);
    loop {
        let line = standby.line().await;
        assert!(!line.contains("waiting for lock"), "the standby has joined the queue");
        if line.contains("disconnects and polls") {
            return standby;
        }
    }
}

async fn a_disconnected_standby_gets_the_result(store: Store) {
    let site = Site::new(store).await;
    let (holder, queued) = crowd(&site, YEARLY, 0).await;
    let standby = polling(&site, YEARLY).await;

    holder.finish().await.expect_code(0);
    for standby in queued.into_iter().chain([standby]) {
        standby.finish().await.expect_code(0);
    }
    assert!(!site.file("ran").exists());
}

#[tokio::test]
async fn disconnected_standbys_of_later_periods_share_one_run() {
    let site = Site::new(Store::Sqlite).await;
    let (holder, _queued) = crowd(&site, YEARLY, 0).await;
    // The next calls must be in a later period than the run.
    sleep(Duration::from_secs(1)).await;
    let options = "--once-per 1s --timeout 10s --wait 1h";
    let standbys =
        [polling(&site, options).await, polling(&site, options).await, polling(&site, options).await];

    holder.finish().await.expect_code(0);
    for standby in standbys {
        standby.finish().await.expect_code(0);
    }
    assert_eq!(std::fs::read_to_string(site.file("ran")).unwrap(), "\n");
}

#[tokio::test]
async fn disconnected_standbys_keep_their_exit_codes() {
    let site = Site::new(Store::Sqlite).await;
    let (holder, _queued) = crowd(&site, YEARLY, 3).await;
    let patient = polling(&site, YEARLY).await;

    let stopped = polling(&site, YEARLY).await;
    stopped.signal(Signal::TERM);
    stopped.finish().await.expect_code(143);
    finish_try(|| site.run(&format!("{YEARLY} --wait 2s"), "true"))
        .await
        .expect_code(75)
        .expect_message("not granted within");

    holder.finish().await.expect_code(3);
    patient.finish().await.expect_code(122);
}

#[tokio::test]
async fn a_standby_closes_its_connections_and_takes_over_after_an_outage() {
    let site = Site::new(Store::Postgres).await;
    let proxy = Proxy::start(&site.url).await.unwrap();
    let options = format!("{YEARLY} --attempts 6");
    let (holder, queued) = crowd(&site, &options, 3).await;
    let mut standby = polling(&site, &format!("{options} --url {}", proxy.url(&site.url))).await;

    proxy.refuse();
    wait_until(DEADLINE, "the standby to disconnect", async || proxy.connections() == 0).await.unwrap();
    for failing in [holder].into_iter().chain(queued) {
        failing.finish().await.expect_code(3);
    }
    // Each round of attempts to connect logs this once, so the outage outlasts `--connect-timeout`.
    for _ in 0..2 {
        while !standby.line().await.contains("zklock keeps trying") {}
    }

    proxy.heal().unwrap();
    standby.finish().await.expect_code(0);
    assert!(site.file("ran").exists());
}

#[tokio::test]
async fn a_standby_that_has_missed_an_outcome_waits_for_the_next_run() {
    let site = Site::new(Store::Sqlite).await;
    let _crowd = crowd(&site, YEARLY, 0).await;
    let pool =
        SqlitePool::connect(&format!("sqlite:{}", site.file("shop.db-locks").display())).await.unwrap();
    // Each poll finds the first attempt of a new run.
    let new_runs = async {
        loop {
            let record = format!("{}010000", UNIX_EPOCH.elapsed().unwrap().as_millis() + 900);
            sqlx::query("UPDATE zklock_permits SET permits = $1").bind(record).execute(&pool).await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    };

    let began = Instant::now();
    tokio::select! {
        finished = finish_try(|| site.run("--once-per 1s --timeout 3s", "true")) => finished.expect_code(75),
        never = new_runs => never,
    };
    assert!(began.elapsed() >= Duration::from_secs(8), "{:?}", began.elapsed());
}
