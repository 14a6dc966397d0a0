//! What many waiters cost a MariaDB. The same is run on MySQL.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use zklock::Locks;
use zklock_testkit::{MariaDb, Proxy};

use crate::support::{Outcome, queued, soon, until};

const WAITERS: usize = 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_waiters_cost_one_connection_and_few_queries() -> Outcome {
    let server = MariaDb::shared().await?;
    let url = server.create_database("crowd").await?;
    let connect = |url: &str| Locks::builder(url).default_timeout(None).default_wait(None).connect();
    let (holder, mut others) = (connect(&url).await?, Vec::new());
    for _ in 0..4 {
        let proxy = Proxy::start(&url).await?;
        others.push((connect(&proxy.url(&url)).await?, proxy));
    }
    let guard = holder.mutex("/a").acquire().await?;
    let mut waiters = JoinSet::new();
    for (other, _) in others.iter().cycle().take(WAITERS) {
        let lock = other.mutex("/a");
        waiters.spawn(async move { lock.acquire().await?.release().await });
    }
    until("all in line", async || {
        let line = server.sql(&url, "SELECT count(*) FROM zklock_line").await;
        line.is_ok_and(|line| line.parse() == Ok(WAITERS + 1))
    })
    .await?;
    until("one connection for each process", async || {
        others.iter().all(|(_, proxy)| proxy.connections() == 1)
    })
    .await?;
    let start = Instant::now();
    // Each message of a session begins a transaction.
    let queries: Vec<_> = others.iter().map(|(_, proxy)| proxy.count("START TRANSACTION")).collect();
    // The time over which they are counted.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for queries in queries {
        let (seen, millis) = (u128::from(queries.seen()), start.elapsed().as_millis());
        assert!(seen > 0 && seen * 1000 < 50 * millis, "{seen} queries in {millis} ms");
    }
    guard.release().await?;
    while let Some(served) = soon("a turn", waiters.join_next()).await {
        served??;
    }
    queued(&holder, "/a", 0).await
}
