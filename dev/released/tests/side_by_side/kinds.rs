//! 6e8f078 has no readers, writers, permits or TTLs. Its mutex must still exclude all of them.

use tokio::time::timeout;
use zklock::{Lock, Locks};
use zklock_testkit::ZooKeeper;

use crate::support::{Outcome, SOON, until, until_answered};

const PATH: &str = "/mixed";

#[tokio::test]
async fn g01_an_old_mutex_and_the_new_kinds_wait_for_each_other() -> Outcome {
    // Locks with a TTL need the extended node types.
    let server = ZooKeeper::builder().extended_types(true).start().await?;
    let url = server.url();
    let new = Locks::builder(&url).default_timeout(None).connect().await?;
    let old = zklock_6e8f078::Locks::builder(&url).default_timeout(None).connect().await?;
    let kinds = [
        (new.read(PATH), 4),
        (new.semaphore(PATH, 4), 4),
        (new.write(PATH), 1),
        (new.mutex(PATH).ttl(SOON), 1),
    ];
    for (lock, holders) in kinds {
        timeout(SOON, take_turns(&old, lock, holders)).await??;
    }
    let reader = new.write(PATH).acquire().await?.downgrade().await?;
    assert!(until_answered(|| old.mutex(PATH).try_acquire()).await?.is_none(), "beside a downgraded writer");
    reader.release().await?;
    new.mutex(PATH).ttl(SOON).acquire().await?.detach().await?;
    new.close().await;
    assert!(until_answered(|| old.mutex(PATH).try_acquire()).await?.is_none(), "beside a detached lock");
    old.close().await;
    Ok(())
}

/// Queues new contenders between two mutexes of one old process. The old process must not pass the
/// lock from its first mutex to its second in memory, because that would skip the new contenders.
async fn take_turns(old: &zklock_6e8f078::Locks, lock: Lock, holders: usize) -> Outcome {
    let queue_is = async |length| {
        until("the expected queue length", async || {
            old.inspect(PATH).await.is_ok_and(|queue| queue.len() == length)
        })
        .await
    };
    let first = old.mutex(PATH).acquire().await?;
    let mut waiters = Vec::new();
    for _ in 0..holders {
        waiters.push(tokio::spawn(lock.clone().acquire()));
        queue_is(1 + waiters.len()).await?;
    }
    let last = tokio::spawn(old.mutex(PATH).acquire());
    queue_is(holders + 2).await?;
    assert!(waiters.iter().all(|waiter| !waiter.is_finished()), "{lock:?} beside an old mutex");
    let mut tokens = vec![first.fencing_token().to_string()];
    first.release().await?;
    let mut guards = Vec::new();
    for waiter in waiters {
        guards.push(waiter.await??);
    }
    tokens.extend(guards.iter().map(|guard| guard.fencing_token().to_string()));
    // Release the old waiter's direct predecessor first. The old waiter must not conclude that the
    // lock is free, because earlier contenders still hold it.
    while let Some(guard) = guards.pop() {
        queue_is(guards.len() + 2).await?;
        assert!(!last.is_finished(), "an old mutex beside {lock:?}");
        guard.release().await?;
    }
    let last = last.await??;
    tokens.push(last.fencing_token().to_string());
    assert!(tokens.is_sorted(), "{tokens:?}");
    Ok(last.release().await?)
}
