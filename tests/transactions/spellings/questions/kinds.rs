//! Questions that are asked for each pair of an outer and an inner kind of lock.

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;

use crate::{
    kinds::{KINDS, Kind},
    request::{Request, fresh},
    site::Site,
    table::{Cell, Spelling},
};

/// Each transaction sees the entries of all earlier holders of its exclusive inner lock (G2).
pub(super) async fn lost_updates(cell: Cell, site: &Site) -> Result<()> {
    site.known_order().await?;
    for (outer, inner) in pairs().filter(|(_, inner)| !matches!(inner, Kind::Read)) {
        let order = fresh();
        let send = |caller| site.send(caller, cell.spelling, request(order, outer, inner));
        let mut counts = Vec::new();
        for result in join_all((0..4).map(send)).await {
            counts.push(result.with_context(|| format!("{inner:?} in {outer:?}"))?);
        }
        counts.sort_unstable();
        ensure!(
            counts == [0, 1, 2, 3],
            "{inner:?} in {outer:?}: the committed calls counted {counts:?} entries"
        );
    }
    Ok(())
}

/// An inner body sees what a fenced holder has committed since the transaction's first read (G2).
pub(super) async fn stale_reads(cell: Cell, site: &Site) -> Result<()> {
    let ask = async |outer, inner| {
        let order = fresh();
        let late = site.hold(cell.spelling, request(order, outer, inner)).await?;
        site.send(1, Spelling::Transactional, Request::new([order])).await?;
        let count = late.result().await?;
        ensure!(count == 1, "the body counted {count} entries");
        Ok(())
    };
    site.known_order().await?;
    for (outer, inner) in pairs() {
        ask(outer, inner).await.with_context(|| format!("{inner:?} in {outer:?}"))?;
    }
    Ok(())
}

fn pairs() -> impl Iterator<Item = (Kind, Kind)> {
    KINDS.into_iter().flat_map(|outer| KINDS.map(|inner| (outer, inner)))
}

fn request(order: i64, outer: Kind, inner: Kind) -> Request {
    Request { outer, inner, reads_first: true, numbers_by_key: true, ..Request::new([order]) }
}
