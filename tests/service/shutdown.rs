//! A graceful shutdown refuses new calls and lets accepted calls and leaders finish.

use std::time::Duration;

use tokio::{sync::mpsc, task::JoinHandle};
use zklock::{Error, Health, Locks, LostReason};

use crate::support::{candidate, soon, until};

/// Starts a shutdown without a limit, and waits until it has begun.
async fn begin_shutdown(locks: &Locks) -> JoinHandle<bool> {
    let clone = locks.clone();
    let shutdown = tokio::spawn(async move { clone.shutdown(Duration::MAX).await });
    until("the shutdown", || locks.health() == Health::ShuttingDown).await;
    shutdown
}

#[tokio::test]
async fn accepted_calls_finish_and_new_ones_are_refused() {
    let locks = Locks::builder("memory:").default_timeout(None).default_wait(None).await.unwrap();
    let guard = locks.mutex("/a").acquire().await.unwrap();
    let waiter = tokio::spawn(locks.all(["/a", "/b"]).acquire());
    until("the waiter", || locks.snapshot().waiting.len() == 1).await;
    let shutdown = begin_shutdown(&locks).await;

    assert!(matches!(locks.mutex("/new").acquire().await, Err(Error::Closed { .. })));
    let nested = guard.run(locks.mutex("/nested").acquire()).await.unwrap().unwrap();
    nested.release().await.unwrap();
    guard.release().await.unwrap();
    let next = soon(waiter).await.unwrap().unwrap();
    assert!(!shutdown.is_finished());
    next.release().await.unwrap();
    assert!(soon(shutdown).await.unwrap() && locks.is_closed());
}

#[tokio::test]
async fn calls_that_exceed_the_limit_are_stopped() {
    let locks = Locks::memory();
    let guard = locks.mutex("/a").timeout(None).acquire().await.unwrap();
    let body = tokio::spawn(async move { guard.run(std::future::pending::<()>()).await });
    assert!(!soon(locks.shutdown(Duration::from_millis(50))).await);
    assert!(matches!(soon(body).await.unwrap(), Err(Error::Lost { reason: LostReason::Closed, .. })));
}

#[tokio::test]
async fn a_leader_finishes_its_batch_and_a_candidate_withdraws() {
    let locks = Locks::memory();
    let (sender, mut steps) = mpsc::channel(1);
    let leader = tokio::spawn(locks.lead("/outbox", move |term| {
        let sender = sender.clone();
        async move {
            sender.send(term.is_stopping()).await?;
            term.stopping().await;
            // The channel holds one value, so the second send waits for the test.
            sender.send(term.is_stopping()).await?;
            sender.send(term.is_leading()).await?;
            Ok(())
        }
    }));
    assert_eq!(soon(steps.recv()).await, Some(false));
    let (follower, mut terms) = candidate(&locks, "/outbox");
    until("the candidate", || locks.snapshot().waiting.len() == 1).await;

    let shutdown = begin_shutdown(&locks).await;
    soon(follower).await.unwrap().unwrap();
    assert!(terms.recv().await.is_none() && !shutdown.is_finished());
    assert_eq!([soon(steps.recv()).await, soon(steps.recv()).await], [Some(true); 2]);
    soon(leader).await.unwrap().unwrap();
    assert!(soon(shutdown).await.unwrap());
}
