//! The load on the lock store must grow no faster than the number of waiters.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::task::LocalSet;
use zklock_testkit::{Proxy, Rule};

use crate::{
    request::Request,
    servers::Addresses,
    service::Pools,
    site::{Running, Site, soon},
    table::{Database, Spelling, Store},
};

#[tokio::test]
#[ignore = "waiters poll, so the counts need an idle machine; `scripts/test-before-release spellings` runs this"]
async fn ten_times_the_waiters_at_most_double_the_requests_per_call() -> Result<()> {
    LocalSet::new().run_until(compare()).await
}

async fn compare() -> Result<()> {
    let mut addresses = Addresses::create(Database::Postgres, Store::Database).await?;
    let proxy = Proxy::start(&addresses.data).await?;
    addresses.locks = Some(proxy.url(&addresses.data));
    let requests = proxy.count(zklock_testkit::Request::Any);
    let site = Site::open(&addresses, Pools::of(45)).await?;

    for spelling in [Spelling::Joined, Spelling::UntilCommit] {
        let few = requests_for(8, &site, spelling, &requests).await?;
        let start = Instant::now();
        let many = requests_for(80, &site, spelling, &requests).await?;
        let line = format!("{spelling:?}: {few} requests for 8 calls, {many} for 80");
        println!("{line} in {:.1?}", start.elapsed());
        ensure!(few > 0 && many <= 2 * 10 * few, line);
    }
    site.close().await
}

/// Returns how many requests the store gets while `waiters` calls wait behind a transaction of the
/// application, and are then served.
async fn requests_for(waiters: usize, site: &Site, spelling: Spelling, requests: &Rule) -> Result<u64> {
    let order = site.known_order().await?;
    let holder = site.hold(Spelling::Joined, Request::new([order])).await?;
    let before = requests.seen();
    let request = || Request { work: Duration::from_millis(30), ..Request::new([order]) };
    let mut running: Vec<_> = (0..waiters).map(|caller| site.start(caller, spelling, request())).collect();
    for waiter in &mut running {
        waiter.asked().await?;
    }
    // The holder is slow too, so that the waiters join the queue.
    tokio::time::sleep(Duration::from_millis(500)).await;
    holder.result().await?;
    // The last waiter's time depends on the machine, so the deadline applies to each handover.
    let mut results: FuturesUnordered<_> =
        running.into_iter().map(Running::result_without_deadline).collect();
    while let Some(result) = soon("the next waiter's commit", results.next()).await? {
        result?;
    }
    site.expect_entries(order, i64::try_from(waiters)? + 2).await?;
    Ok(requests.seen() - before)
}
