//! Questions in which many callers send requests at once, and no request may fail.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;

use crate::{
    request::{DECLINED, Request, fresh},
    servers::Addresses,
    site::Site,
    table::{Cell, SPELLINGS, Spelling},
};

/// Calls on different paths that have never been locked do not fail each other.
pub(super) async fn new_keys(cell: Cell, site: &Site) -> Result<()> {
    site.known_order().await?;
    crowd(site, 8, 4, &|_, _| (cell.spelling, Request::new([fresh()]))).await.map(drop)
}

/// Calls on one path all commit, one at a time.
pub(super) async fn hot_key(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let commits = crowd(site, 8, 3, &|_, _| (cell.spelling, Request::new([order]))).await?;
    site.expect_entries(order, 1 + commits).await
}

/// A request that rolls back leaves no entry, and does not fail its waiters. The path is new, so the
/// first rollback also removes its fence row.
pub(super) async fn rollbacks(cell: Cell, site: &Site) -> Result<()> {
    site.known_order().await?;
    let order = fresh();
    let next = |caller, round| {
        (cell.spelling, Request { is_declined: (caller + round) % 3 == 0, ..Request::new([order]) })
    };
    let commits = crowd(site, 8, 3, &next).await?;
    site.expect_entries(order, commits).await
}

/// Requests that are dropped at any step do not fail or block the others.
pub(super) async fn disconnects(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let disconnect = async |caller: u32| {
        for round in 0..6 {
            let request =
                Request { work: Duration::from_secs(1), is_declined: true, ..Request::new([order]) };
            let running = site.start(caller as usize, cell.spelling, request);
            tokio::time::sleep(Duration::from_millis(2) + Duration::from_millis(6) * (caller + round)).await;
            drop(running);
        }
    };
    let next = |_, _| (cell.spelling, Request::new([order]));
    let (commits, _) = tokio::join!(crowd(site, 8, 2, &next), join_all((0..4).map(disconnect)));
    site.send(0, cell.spelling, Request::new([order])).await?;
    site.expect_entries(order, 2 + commits?).await
}

/// Six callers share each pool of two connections, and alternate between one path and new ones.
pub(super) async fn small_pool(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let next = |caller: usize, round: usize| {
        (cell.spelling, Request::new([if (caller / 2 + round).is_multiple_of(2) { order } else { fresh() }]))
    };
    crowd(site, 12, 2, &next).await?;
    site.expect_entries(order, 1 + 12).await
}

/// The first calls on a database without zklock's tables succeed, although they arrive together.
pub(super) async fn first_call(cell: Cell, site: &Site) -> Result<()> {
    let orders = [fresh(), fresh()];
    crowd(site, 4, 1, &|caller, _| (cell.spelling, Request::new([orders[caller / 2]]))).await?;
    site.expect_entries(orders[0], 2).await
}

/// The spelling shares one path with all other spellings.
pub(super) async fn together(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let mut spellings = SPELLINGS.map(|(spelling, _)| spelling).to_vec();
    spellings.retain(|spelling| cell.has_takeover() || !spelling.is_in_application());
    spellings.extend([cell.spelling; 2]);
    let commits =
        crowd(site, spellings.len(), 2, &|caller, _| (spellings[caller], Request::new([order]))).await?;
    site.expect_entries(order, 1 + commits).await
}

/// Further calls add no statements to the server's statistics, which would evict those of the application.
pub(super) async fn statements(cell: Cell, site: &Site, addresses: &Addresses) -> Result<()> {
    // The lock connection can send a statement for the first time at any moment, so a few new ones are allowed.
    const CALLS: usize = 20;
    const ALLOWED: i64 = 12;
    site.known_order().await?;
    let count_after = async |calls| {
        crowd(site, 1, calls, &|_, _| (cell.spelling, Request::new([fresh()]))).await?;
        site.instances[0].number(addresses.count_statements().to_owned()).await
    };
    let before = count_after(3).await?;
    ensure!(before > 0, "the server keeps no statistics");
    let added = count_after(CALLS).await? - before;
    ensure!(added <= ALLOWED, "{CALLS} calls added {added} distinct statements");
    Ok(())
}

/// Lets each of `callers` send `rounds` requests, which `next` builds from those two numbers. Returns how
/// many have committed, and fails if any but a declined one has not.
pub(super) async fn crowd(
    site: &Site,
    callers: usize,
    rounds: usize,
    next: &dyn Fn(usize, usize) -> (Spelling, Request),
) -> Result<i64> {
    let send_all = async |caller| {
        let mut results = Vec::new();
        for round in 0..rounds {
            let (spelling, request) = next(caller, round);
            results.push(site.send(caller, spelling, request).await);
        }
        results
    };
    let results: Vec<_> = join_all((0..callers).map(send_all)).await.into_iter().flatten().collect();
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    let failures: Vec<_> = errors.filter(|error| error.to_string() != DECLINED).collect();
    if let Some(first) = failures.first() {
        bail!("{} of {} requests failed: {first}", failures.len(), results.len());
    }
    Ok(results.iter().flatten().count().try_into()?)
}
