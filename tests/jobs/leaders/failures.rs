//! A leader's failures reach the log, and a leader that hangs can be replaced.

use std::{sync::mpsc, time::Duration};

use anyhow::Context as _;
use zklock::{Locks, LostReason};
use zklock_fixtures::{candidate, expect_that, in_time, log};

#[tokio::test]
async fn the_log_says_why_no_work_is_done() {
    log::start();
    let locks = Locks::memory();
    in_time(candidate(&locks, "no-slash").0).await.unwrap().unwrap_err();
    assert_eq!(log::count(&["ERROR", "no-slash"]), 1);
    tokio::spawn(locks.lead("/mailer", |_| async {
        Err::<(), _>(std::io::Error::other("the root cause")).context("the context")?;
        Ok(())
    }));
    expect_that("the failure", || log::count(&["/mailer", "the context: the root cause"]) > 0).await;
}

#[tokio::test]
async fn the_causes_of_an_anyhow_error_reach_the_log() {
    async fn work(_: zklock::Term) -> anyhow::Result<()> {
        Err(std::io::Error::other("the root cause")).context("the context")
    }

    log::start();
    tokio::spawn(Locks::memory().lead_with("/anyhow", work));
    expect_that("the failure", || log::count(&["/anyhow", "the context: the root cause"]) > 0).await;
}

/// Starts a leader that blocks its own runtime until the returned sender is dropped.
async fn hung_leader(locks: &Locks, path: &'static str) -> (zklock::Term, mpsc::Sender<()>) {
    let (unblock, blocked) = mpsc::channel();
    let (sender, mut terms) = tokio::sync::mpsc::unbounded_channel();
    let lead = locks.lead(path, move |term| {
        let _ = sender.send(term);
        let _ = blocked.recv();
        std::future::pending()
    });
    std::thread::spawn(|| tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(lead));
    (in_time(terms.recv()).await.unwrap(), unblock)
}

#[tokio::test]
async fn a_hung_leader_is_logged_and_keeps_leading_without_a_limit() {
    log::start();
    let locks = Locks::builder("memory:").session_timeout(Duration::from_secs(1)).await.unwrap();
    let (term, unblock) = hung_leader(&locks, "/hung").await;
    expect_that("the error", || log::count(&["path=/hung", "not being polled"]) > 0).await;
    assert!(term.is_leading());
    drop(unblock);
    in_time(locks.close()).await;
}

#[tokio::test]
async fn a_hung_leader_is_replaced_after_the_limit() {
    let locks = Locks::builder("memory:").leader_stall_limit(Duration::from_secs(1)).await.unwrap();
    let (term, unblock) = hung_leader(&locks, "/replaced").await;
    let (_task, mut terms) = candidate(&locks, "/replaced");
    let next = in_time(terms.recv()).await.unwrap();
    assert!(!term.is_leading() && next.fencing_token() > term.fencing_token());
    assert_eq!(term.ended().await, LostReason::Overrun);
    drop(unblock);
    in_time(locks.close()).await;
}

#[tokio::test]
async fn an_idle_leader_is_not_a_hung_one() {
    // The limit must be longer than a stall of the machine.
    let limit = Duration::from_secs(5);
    let locks = Locks::builder("memory:").leader_stall_limit(limit).await.unwrap();
    let (_task, mut terms) = candidate(&locks, "/idle");
    let term = in_time(terms.recv()).await.unwrap();
    assert!(tokio::time::timeout(limit * 2, term.ended()).await.is_err());
}
