//! Which calls the waiters of a crowded path refuse. A `TestClock` sets the pace of the queue.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::{sync::mpsc, task::JoinSet};
use zklock::{Error, Guard, Locks, TestClock};
use zklock_fixtures::{Outcome, soon, until};

const WAITERS: usize = 200;

/// The waiters of the path `/hot`, which serves one call a second.
struct Crowd {
    locks: Locks,
    _holder: Guard,
    _waiters: JoinSet<()>,
}

impl Crowd {
    async fn after_turns(turns: u32) -> Outcome<Self> {
        let clock = TestClock::new();
        let locks = Locks::builder("memory:").test_clock(&clock).await?;
        let mut holder = locks.mutex("/hot").acquire().await?;

        let (sender, mut guards) = mpsc::unbounded_channel();
        let mut waiters = JoinSet::new();
        for _ in 0..WAITERS {
            let (lock, sender) = (locks.mutex("/hot"), sender.clone());
            waiters.spawn(async move { drop(sender.send(lock.acquire().await)) });
        }
        until("the waiters", async || locks.snapshot().waiting.len() == WAITERS).await?;

        for _ in 0..turns {
            clock.advance(Duration::from_secs(1));
            drop(holder);
            holder = soon("the next holder", guards.recv()).await.unwrap()?;
        }
        Ok(Self { locks, _holder: holder, _waiters: waiters })
    }
}

fn is_refused(request: impl Future<Output = Result<Guard, Error>>) -> bool {
    matches!(request.now_or_never(), Some(Err(Error::Overloaded { .. })))
}

#[tokio::test]
async fn a_queue_that_has_not_moved_refuses_no_call() -> Outcome {
    let crowd = Crowd::after_turns(0).await?;
    assert!(!is_refused(crowd.locks.mutex("/hot").acquire()));
    Ok(())
}

#[tokio::test]
async fn only_a_call_that_would_miss_its_own_wait_is_refused() -> Outcome {
    let Crowd { locks, .. } = &Crowd::after_turns(5).await?;
    assert!(is_refused(locks.mutex("/hot").acquire()));
    assert!(is_refused(locks.all(["/cold", "/hot"]).acquire()));

    assert!(!is_refused(locks.mutex("/hot").wait(Duration::from_mins(5)).acquire()));
    assert!(!is_refused(locks.mutex("/hot").wait(None).acquire()));
    assert!(locks.mutex("/hot").try_acquire().await?.is_none());
    drop(locks.mutex("/cold").acquire().await?);
    Ok(())
}

#[tokio::test]
async fn an_inner_call_is_not_refused() -> Outcome {
    let Crowd { locks, .. } = &Crowd::after_turns(5).await?;
    let outer = locks.mutex("/outer").acquire().await?;
    assert!(!outer.run(async { is_refused(locks.mutex("/hot").acquire()) }).await?);
    Ok(())
}
