//! Questions about a call that waits behind an open transaction.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use zklock::{Error, LostReason};

use crate::{
    differences::Difference,
    request::{LONG, Request, fresh},
    site::{Running, Site, soon},
    table::Cell,
};

const SHORT_WAIT: Duration = Duration::from_millis(300);

/// Waiters are served in the order of their arrival, although each stays in its transaction for a while (G9).
pub(super) async fn order(cell: Cell, site: &Site) -> Result<()> {
    let turns = serve_four_waiters(cell, site).await?;
    ensure!(turns.is_sorted() || cell.differs(Difference::AnyOrder), "the waiters got the turns {turns:?}");
    Ok(())
}

/// Returns the turn of each waiter, in the order of their arrival.
async fn serve_four_waiters(cell: Cell, site: &Site) -> Result<Vec<i64>> {
    let order = site.known_order().await?;
    let holder = site.hold(cell.holder(), Request::new([order])).await?;
    let mut waiters = Vec::new();
    for caller in 1..=4 {
        let request = Request { work: Duration::from_millis(70), ..Request::new([order]) };
        waiters.push(if cell.differs(Difference::AnyOrder) {
            site.start(caller, cell.spelling, request)
        } else {
            site.enqueue(caller, cell.spelling, request).await?
        });
    }
    holder.result().await.context("the holder failed")?;
    let earlier_entries = try_join_all(waiters.into_iter().map(Running::result)).await?;
    site.expect_entries(order, 6).await?;
    Ok(earlier_entries.iter().map(|entries| entries - 1).collect())
}

/// A call gets `Busy` once its `wait` has passed, however long its `timeout` is (G13).
pub(super) async fn short_wait(cell: Cell, site: &Site) -> Result<()> {
    for order in [site.known_order().await?, fresh()] {
        let holder = site.hold(cell.holder(), Request::new([order])).await?;
        let asked = Instant::now();
        expect_busy(cell, site, &|| Request { wait: SHORT_WAIT, ..Request::new([order]) }).await?;
        ensure!(asked.elapsed() >= SHORT_WAIT, "a `wait` of {SHORT_WAIT:?} took {:?}", asked.elapsed());
        let earlier_entries = holder.result().await.context("the holder failed")?;
        site.expect_entries(order, earlier_entries + 1).await?;
    }
    Ok(())
}

/// A call with a zero `wait` gets a free path, and gets `Busy` on a taken one (G13).
pub(super) async fn try_once(cell: Cell, site: &Site) -> Result<()> {
    let try_for = |order| Request { wait: Duration::ZERO, ..Request::new([order]) };
    let known = site.known_order().await?;
    answered(cell, site, &|| try_for(fresh())).await.context("a try on a free path failed")?;
    for order in [known, fresh()] {
        let holder = site.hold(cell.holder(), Request::new([order])).await?;
        if cell.differs(Difference::TryWaits) {
            let mut waiter = site.start(1, cell.spelling, try_for(order));
            waiter.asked().await?;
            holder.result().await.context("the holder failed")?;
            // The try may also find the holder's queue entry, whose removal has not reached the store yet.
            if let Err(error) = waiter.result().await {
                ensure!(
                    matches!(error.downcast_ref(), Some(Error::Busy { .. } | Error::Unavailable { .. })),
                    error
                );
            }
        } else {
            expect_busy(cell, site, &|| try_for(order)).await?;
            holder.result().await.context("the holder failed")?;
        }
    }
    Ok(())
}

/// `shutdown` refuses new calls, but waits until a waiting call has been served.
pub(super) async fn shutdown(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let holder = site.hold(cell.holder(), Request::new([order])).await?;
    let mut waiter = site.enqueue(1, cell.spelling, Request::new([order])).await?;
    let mut shutdown = pin!(site.locks(1).shutdown(LONG));
    // A shutdown that overlooks the waiter needs a moment to close the `Locks`.
    let early = tokio::time::timeout(SHORT_WAIT, &mut shutdown).await;
    ensure!(early.is_err() && !site.locks(1).is_closed(), "`shutdown` did not wait for the waiting call");
    waiter.expect_waiting().await?;
    match site.send(1, cell.spelling, Request::new([fresh()])).await {
        Ok(_) => bail!("a new call was served during `shutdown`"),
        Err(error) => {
            ensure!(matches!(error.downcast_ref(), Some(Error::Closed { .. })), "a new call got: {error}");
        }
    }
    holder.result().await.context("the holder failed")?;
    let (served, has_finished) = tokio::join!(waiter.result(), soon("the end of `shutdown`", shutdown));
    served?;
    ensure!(has_finished?, "`shutdown` reports that it has stopped a call");
    site.expect_entries(order, 3).await
}

/// `close` ends a wait with `Closed`, and the path stays usable for other processes.
pub(super) async fn close(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let holder = site.hold(cell.holder(), Request::new([order])).await?;
    let waiter = site.enqueue(1, cell.spelling, Request::new([order])).await?;
    let (result, closed) = tokio::join!(waiter.result(), soon("the end of `close`", site.locks(1).close()));
    let Err(error) = result else { bail!("the waiter was served") };
    match error.downcast_ref() {
        Some(Error::Closed { .. }) => closed?,
        Some(Error::Lost { reason: LostReason::Closed, .. }) if cell.differs(Difference::OuterCallIsLost) => {
            closed?;
        }
        _ => bail!("the waiter got another error than `Closed`: {error}"),
    }
    holder.result().await.context("the holder failed")?;
    site.send(0, cell.spelling, Request::new([order])).await?;
    site.expect_entries(order, 3).await
}

/// A repeat of a committed `once` call gets the stored result, although its path stays busy (G14).
pub(super) async fn repeat(cell: Cell, site: &Site) -> Result<()> {
    let order = site.known_order().await?;
    let request = Request::new([order]);
    let stored = site.send(0, cell.spelling, request.clone()).await?;
    let holder = site.hold(cell.holder(), Request::new([order])).await?;
    let repeated = answered(cell, site, &|| Request { wait: SHORT_WAIT, ..request.clone() }).await?;
    ensure!(repeated == stored, "the repeat returned {repeated} instead of {stored}");
    holder.result().await.context("the holder failed")?;
    site.expect_entries(order, 3).await
}

pub(super) async fn expect_busy(cell: Cell, site: &Site, request: &dyn Fn() -> Request) -> Result<()> {
    let Err(error) = answered(cell, site, request).await else { bail!("a call got a path that is taken") };
    ensure!(matches!(error.downcast_ref(), Some(Error::Busy { .. })), "expected `Busy`, but: {error}");
    Ok(())
}

/// Sends a request to the second instance. On a slow machine, the store or the database may not reply within
/// the request's short limits, so this function repeats the request a few times if that happens.
async fn answered(cell: Cell, site: &Site, request: &dyn Fn() -> Request) -> Result<i64> {
    let is_late = |error: &anyhow::Error| {
        matches!(error.downcast_ref(), Some(Error::Unavailable { .. } | Error::Overrun { .. }))
    };
    for _ in 0..3 {
        let result = site.send(1, cell.spelling, request()).await;
        if !result.as_ref().is_err_and(is_late) {
            return result;
        }
    }
    site.send(1, cell.spelling, request()).await
}
