//! Batches and floods on a pool of one connection, with the locks in the database and on ZooKeeper.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt as _, future::try_join_all, poll};
use tokio::{task::JoinSet, time::sleep};
use zklock::{
    Error, Locks,
    sqlx::{Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, chroot, soon, until, with_long_limits};

use super::{Connection, Database, empty_database};

const WORK: Duration = Duration::from_millis(100);

#[zk_lock(path = "/orders/{id}", retry = 1, locks = locks, transactional)]
async fn pay(locks: &Locks, id: u32, work: Duration, #[tx] _tx: &mut Connection) -> Result<(), Error> {
    sleep(work).await;
    Ok(())
}

async fn on_both_stores(scene: impl AsyncFn(&Locks, &Pool<Database>) -> Outcome) -> Outcome {
    let (url, _owner) = empty_database().await?;
    let chroot = chroot().await?;
    let (other_url, _other_owner) = empty_database().await?;

    for (store, url) in [(&url, &url), (&chroot.url(), &other_url)] {
        let pool = PoolOptions::new().max_connections(1).acquire_timeout(PATIENCE).connect(url).await?;
        let locks = with_long_limits(store).pool(pool.clone()).await?;
        pay(&locks, 0, Duration::ZERO).await?;
        scene(&locks, &pool).await?;
        locks.close().await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_takes_its_locks_only_as_the_pool_serves_it() -> Outcome {
    on_both_stores(async |locks, pool| {
        let only_connection = pool.acquire().await?;
        let mut holders = pin!(try_join_all((1..=3).map(|id| pay(locks, id, Duration::ZERO))));
        let are_granted = async || poll!(&mut holders).is_pending() && locks.snapshot().waiting.is_empty();
        until("three grants", are_granted).await?;

        let mut batch = pin!(try_join_all((4..30).map(|id| pay(locks, id, Duration::ZERO))));
        assert!(poll!(&mut batch).is_pending());
        let snapshot = locks.snapshot();
        assert_eq!((snapshot.held.len(), snapshot.waiting.len()), (3, 0));

        drop(only_connection);
        tokio::try_join!(holders, batch)?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_excess_of_a_flood_on_many_paths_is_refused_at_once() -> Outcome {
    on_both_stores(async |locks, _| flood(locks, |number| number, "connection").await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_excess_of_a_flood_on_one_path_is_refused_at_once() -> Outcome {
    on_both_stores(async |locks, _| flood(locks, |_| 1, "that lock").await).await
}

/// Starts twice as many calls as fit into `wait`, and expects later ones to be refused while the others commit.
async fn flood(locks: &Locks, id: fn(u32) -> u32, cause: &str) -> Outcome {
    let fitting = u32::try_from(PATIENCE.as_millis() / WORK.as_millis())?;
    let mut calls = JoinSet::new();
    for number in 1..=2 * fitting {
        let locks = locks.clone();
        calls.spawn(async move { pay(&locks, id(number), WORK).await });
    }

    let refusal = soon("a refusal", async {
        loop {
            calls.join_next().await.unwrap().unwrap().unwrap();
            if let Some(result) = pay(locks, id(0), WORK).now_or_never() {
                return result.unwrap_err();
            }
        }
    });
    let refusal = refusal.await;
    assert!(matches!(refusal, Error::Overloaded { .. }) && refusal.is_retryable(), "{refusal:?}");
    assert!(refusal.to_string().contains(cause), "{refusal}");

    for _ in 0..3 {
        soon("a commit", calls.join_next()).await.unwrap()??;
    }
    calls.shutdown().await;
    Ok(soon("a call after the flood", pay(locks, id(0), Duration::ZERO)).await?)
}
