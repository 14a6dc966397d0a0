//! The questions of the table. None of them injects a fault.

mod kinds;
mod traffic;
mod transactions;
mod waiting;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use tokio::task::LocalSet;

use crate::{
    servers::Addresses,
    service::Pools,
    site::Site,
    table::{Cell, Database, Question},
};

/// Asks the question of `cell`. Each cell gets new instances, so that no cell depends on an earlier one.
pub(crate) async fn ask(cell: Cell, shared: &Addresses) -> Result<()> {
    let empty = match cell.question {
        // When InnoDB splits a page, a row lock can become a gap lock. The fence table of `Neighbour` must
        // therefore fit into one page.
        Question::FirstCall | Question::Neighbour => {
            Some(Addresses::create(cell.database, cell.store).await?)
        }
        _ => None,
    };
    let addresses = empty.as_ref().unwrap_or(shared);
    let pools = match cell.question {
        Question::SmallPool => Pools::of(2),
        // Each transaction takes its second lock after BEGIN.
        Question::OppositeOrders if !matches!(cell.database, Database::Postgres | Database::Sqlite) => {
            Pools { setup: Some("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"), ..Pools::of(10) }
        }
        _ => Pools::of(10),
    };
    let site = Site::open(addresses, pools).await?;
    let result = LocalSet::new().run_until(question(cell, &site, addresses)).await;
    result.and(site.close().await)
}

fn question<'a>(cell: Cell, site: &'a Site, addresses: &'a Addresses) -> LocalBoxFuture<'a, Result<()>> {
    match cell.question {
        Question::NewKeys => Box::pin(traffic::new_keys(cell, site)),
        Question::HotKey => Box::pin(traffic::hot_key(cell, site)),
        Question::Rollbacks => Box::pin(traffic::rollbacks(cell, site)),
        Question::Disconnects => Box::pin(traffic::disconnects(cell, site)),
        Question::SmallPool => Box::pin(traffic::small_pool(cell, site)),
        Question::FirstCall => Box::pin(traffic::first_call(cell, site)),
        Question::Together => Box::pin(traffic::together(cell, site)),
        Question::Statements => Box::pin(traffic::statements(cell, site, addresses)),
        Question::Neighbour => Box::pin(transactions::neighbour(cell, site)),
        Question::Twice => Box::pin(transactions::twice(cell, site)),
        Question::OppositeOrders => Box::pin(transactions::opposite_orders(cell, site)),
        Question::Savepoint => Box::pin(transactions::savepoint(cell, site)),
        Question::ReadFirst => Box::pin(transactions::read_first(cell, site)),
        Question::LostUpdates => Box::pin(kinds::lost_updates(cell, site)),
        Question::StaleReads => Box::pin(kinds::stale_reads(cell, site)),
        Question::Order(_) => Box::pin(waiting::order(cell, site)),
        Question::ShortWait(_) => Box::pin(waiting::short_wait(cell, site)),
        Question::Try(_) => Box::pin(waiting::try_once(cell, site)),
        Question::Shutdown(_) => Box::pin(waiting::shutdown(cell, site)),
        Question::Close(_) => Box::pin(waiting::close(cell, site)),
        Question::Repeat(_) => Box::pin(waiting::repeat(cell, site)),
    }
}
