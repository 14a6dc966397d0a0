//! Tests with thousands of waiters or paths.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinSet;
use zklock_fixtures::{
    Outcome, Register, TryUntilAnswered,
    lock_server::{Server, on_each_server},
    patient, queued, size, soon, until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g09_a_thousand_waiters_of_one_path_are_all_served() -> Outcome {
    on_each_server(a_thousand_waiters).await
}

async fn a_thousand_waiters(server: Server) -> Outcome {
    const EACH: usize = 500;
    let url = server.create_store().await?;
    let locks = [patient(&url).connect().await?, patient(&url).connect().await?];
    let register = Arc::new(Register::default());
    let first = locks[0].mutex("/busy").acquire().await?;
    let mut waiters = JoinSet::new();
    for _ in 0..EACH {
        for locks in &locks {
            let (lock, register) = (locks.mutex("/busy"), register.clone());
            waiters.spawn(async move {
                let guard = lock.acquire().await?;
                register.increment(&guard).await;
                guard.release().await
            });
        }
    }
    until("all waiters to join the queue", async || {
        server.contenders(&url, "/busy").await.is_ok_and(|all| all == 2 * EACH + 1)
    })
    .await?;
    first.release().await?;
    for number in 0..2 * EACH {
        let ended = soon(&format!("waiter {number}"), waiters.join_next()).await;
        ended.ok_or("one for each")???;
    }
    assert_eq!(register.value(), 2 * EACH as u64);
    for locks in &locks {
        queued(locks, "/busy", 0).await?;
        let snapshot = locks.snapshot();
        assert!(snapshot.held.is_empty() && snapshot.waiting.is_empty(), "{snapshot:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g08_thousands_of_paths_in_one_session_leave_nothing() -> Outcome {
    on_each_server(thousands_of_paths).await
}

async fn thousands_of_paths(server: Server) -> Outcome {
    let paths = size(2_000, 10_000);
    let url = server.create_store().await?;
    // Use a long session timeout, so that a busy machine does not lose the session.
    let connect = async || patient(&url).session_timeout(Duration::from_mins(1)).connect().await;
    let [locks, other] = [connect().await?, connect().await?];
    let mut grants = JoinSet::new();
    for number in 0..paths {
        let path = format!("/wide/{number}");
        // Every tenth lock is unfair.
        grants.spawn(locks.mutex(path.as_str()).fair(number % 10 != 0).acquire());
    }
    let mut guards = Vec::new();
    while let Some(guard) = soon("a grant", grants.join_next()).await {
        guards.push(guard??);
    }
    assert_eq!(locks.snapshot().held.len(), paths);
    assert_eq!(server.contenders_below(&url, "/wide/").await?, paths);
    let mut tokens: Vec<_> = guards.iter().map(zklock::Guard::fencing_token).collect();
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), paths, "no two grants have one token");
    for number in (0..paths).step_by(97) {
        let path = format!("/wide/{number}");
        assert!(other.mutex(path.as_str()).fair(number % 10 != 0).try_until_answered().await?.is_none());
    }
    assert!(guards.iter().all(zklock::Guard::is_held));
    let mut releases = JoinSet::new();
    for guard in guards {
        releases.spawn(guard.release());
    }
    while let Some(release) = soon("a release", releases.join_next()).await {
        release??;
    }
    assert!(locks.snapshot().held.is_empty());
    until("no contender to be left", async || {
        server.contenders_below(&url, "/wide/").await.is_ok_and(|left| left == 0)
    })
    .await
}

zklock_fixtures::also_with_locks_in_database! {
    g09_a_thousand_waiters_of_one_path_are_all_served
    g08_thousands_of_paths_in_one_session_leave_nothing
}
