//! Requests have a bounded size, and nothing is lost between them.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use zklock::{Guard, LostReason};
use zklock_fixtures::{
    Outcome, hold_many, on, soon,
    store::{Store, at, running_redis},
    until,
};
use zklock_testkit::{Direction, Proxy};

on!(g07_a_deleted_entry_is_noticed_beyond_the_first_page_of_a_reconciliation: postgres, mariadb, sqlite, redis);
async fn g07_a_deleted_entry_is_noticed_beyond_the_first_page_of_a_reconciliation(store: Store) -> Outcome {
    let locks = at(&store.url).await?;
    let others = hold_many(&locks, 1200).await?;
    let last = locks.mutex("/last").acquire().await?;
    if let Some(server) = store.as_redis() {
        server.command("ZREMRANGEBYLEX zklock:line [/last +")?;
    } else {
        store.sql("DELETE FROM zklock_line WHERE path = '/last'").await?;
    }
    assert_eq!(soon("the loss", last.lost()).await, LostReason::NodeGone);
    assert!(others.iter().all(Guard::is_held));
    Ok(())
}

#[tokio::test]
async fn g15_a_try_does_not_overtake_the_release_of_its_path() -> Outcome {
    let store = Store::redis().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).await?;
    let guards = hold_many(&locks, 1200).await?;
    let last = locks.mutex("/last").acquire().await?;
    proxy.delay(Duration::from_millis(30), Direction::ToClient);
    drop((guards, last));
    // On a busy machine the reply may come too late, but it must never say that the lock is taken.
    assert!(!matches!(locks.mutex("/last").try_acquire().await, Ok(None)));
    Ok(())
}

/// Ten polls take over two seconds at the slow rate, and a quarter of a second at the fast rate. A
/// slow machine only makes them take longer.
#[tokio::test]
async fn waiters_on_many_paths_poll_slowly_before_the_first_wakeup() -> Outcome {
    let server = running_redis(&[]).await?;
    let (holder, waiter) = (at(&server.url()).await?, at(&server.url()).await?);
    let _guards = hold_many(&holder, 1000).await?;
    let _waiting: JoinSet<_> =
        (0..1000).map(|item| waiter.mutex(format!("/{item}")).wait(None).acquire()).collect();
    server.wait_for("ZCARD zklock:line", "2000").await?;
    // The status query of one entry runs `ZSCORE` once.
    let queries = || -> Option<u32> {
        let stats = server.command("INFO commandstats").ok()?;
        stats.split_once("cmdstat_zscore:calls=")?.1.split(',').next()?.parse().ok()
    };
    let start = Instant::now();
    server.command("CONFIG RESETSTAT")?;
    until("ten polls", async || queries() >= Some(10_000)).await?;
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    Ok(())
}
