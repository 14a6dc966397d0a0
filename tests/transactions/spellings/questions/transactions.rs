//! Questions about what an open transaction blocks, and what it may still do.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use super::{traffic::crowd, waiting::expect_busy};
use crate::{
    differences::Difference,
    request::{Request, fresh},
    site::Site,
    table::Cell,
};

/// A call on a new path commits while the transactions on the new paths before and after it stay open.
pub(super) async fn neighbour(cell: Cell, site: &Site) -> Result<()> {
    site.known_order().await?;
    let [before, between, after] = [fresh(), fresh(), fresh()];
    let first = site.hold(cell.spelling, Request::new([before])).await?;
    let second = site.hold(cell.spelling, Request::new([after])).await?;
    site.send(1, cell.spelling, Request::new([between])).await?;
    first.result().await.and(second.result().await).map(drop)
}

/// A transaction locks its path again although other calls wait for it, and no waiter gets in between (G10).
pub(super) async fn twice(cell: Cell, site: &Site) -> Result<()> {
    let known = site.known_order().await?;
    crowd(site, 6, 1, &|_, _| (cell.spelling, Request::new([known; 3]))).await?;
    site.expect_entries(known, 1 + 6 * 3).await?;

    let new = fresh();
    let holder = site.hold(cell.spelling, Request::new([new; 3])).await?;
    let waiter = site.enqueue(1, cell.spelling, Request::new([new])).await?;
    holder.result().await.context("the holder failed")?;
    let earlier_entries = waiter.result().await?;
    ensure!(earlier_entries == 3, "the waiter found {earlier_entries} of the holder's 3 entries");
    Ok(())
}

/// Of two transactions that each want the other's path, one commits, and the other gets a retryable error
/// and leaves nothing behind (G10).
pub(super) async fn opposite_orders(cell: Cell, site: &Site) -> Result<()> {
    let (one, other) = (site.known_order().await?, site.known_order().await?);
    if cell.differs(Difference::NoDeadlock) {
        let orders = [[one, other], [other, one]];
        crowd(site, 2, 3, &|caller, _| (cell.spelling, Request::new(orders[caller]))).await?;
        return site.expect_entries(one, 1 + 6).await;
    }
    let forwards = site.hold(cell.spelling, Request::new([one, other])).await?;
    let mut backwards = site.start(1, cell.spelling, Request::new([other, one]).pausing());
    backwards.locked().await?;
    match tokio::join!(forwards.result(), backwards.result()) {
        (Ok(_), Err(error)) | (Err(error), Ok(_)) => {
            ensure!(zklock::is_retryable(&*error), "the error is not retryable: {error}");
        }
        (Ok(_), Ok(_)) => bail!("both transactions committed"),
        (Err(first), Err(second)) => bail!("both transactions failed: {first}; {second}"),
    }
    site.expect_entries(one, 2).await?;
    site.expect_entries(other, 2).await
}

/// A rollback to a savepoint frees the locks and the idempotency keys that were taken after it, and no
/// others. The transaction can then repeat the call.
pub(super) async fn savepoint(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let holder =
        site.hold(cell.spelling, Request { rolls_back_first: true, ..Request::new([order]) }).await?;
    if cell.differs(Difference::KeepsLock) {
        let mut rival = site.start(1, cell.spelling, Request::new([order]));
        rival.asked().await?;
        tokio::try_join!(holder.result(), rival.result())?;
        return site.expect_entries(order, 3).await;
    }
    let rival_entries = if cell.spelling.is_in_application() {
        site.send(1, cell.spelling, Request::new([order])).await?;
        1
    } else {
        expect_busy(cell, site, &|| Request { wait: Duration::ZERO, ..Request::new([order]) }).await?;
        0
    };
    holder.result().await.context("the holder failed")?;
    site.expect_entries(order, 2 + rival_entries).await
}

/// A transaction that has read can lock a new path, or one that another holder has used since. Above READ
/// COMMITTED it could commit a stale read, so it is refused (G2).
pub(super) async fn read_first(cell: Cell, site: &Site) -> Result<()> {
    let read = async |order, only_inserts| {
        // The other spellings lock their first order before the transaction begins.
        let locks_late = cell.spelling.is_in_application() || cell.spelling.is_inner();
        let orders = if locks_late { vec![order] } else { vec![fresh(), order] };
        site.hold(cell.spelling, Request { reads_first: true, only_inserts, ..Request::new(orders) }).await
    };
    for only_inserts in [true, false] {
        for order in [site.known_order().await?, fresh()] {
            let reader = read(order, only_inserts).await?;
            let entries = 1 + site.send(1, cell.spelling, Request::new([order])).await?;
            let result = reader.result().await;
            let has_committed = is_accepted(cell, result)?;
            site.expect_entries(order, entries + i64::from(has_committed)).await?;
        }
    }
    is_accepted(cell, read(fresh(), false).await?.result().await).context("on a new path").map(drop)
}

/// Checks the `result` of a call that has taken a lock after BEGIN, and returns whether that call has committed.
fn is_accepted(cell: Cell, result: Result<i64>) -> Result<bool> {
    if !cell.differs(Difference::RefusesLateLock) {
        return result.map(|_| true);
    }
    let error = result.err().context("the transaction committed with a snapshot")?;
    ensure!(error.to_string().contains("above READ COMMITTED"), "this is another error: {error:#}");
    Ok(false)
}
