//! Protects a call that uses an enclosing MySQL transaction whose snapshot is older than its lock.
//!
//! If the call receives the connection itself, [`watch_snapshot`] compares the snapshot with the lock
//! before the body runs. Otherwise the transaction compares them before it commits, and fails if the
//! snapshot is older. That would also fail a call that zklock has only guessed to use the connection,
//! so [`watch_requests`] tries to prove that the connection stayed idle during such a call.

use std::sync::Arc;

use super::chain::{self, Frame, borrowers::SnapshotCheck};
use crate::{
    error::Error,
    hold::Certainty,
    store::BoxFuture,
    transaction::{Database, Running, connection_id, snapshot},
};

/// Prepares to detect outdated reads by the call `frame`, which is about to use `connection`. Does
/// nothing unless an enclosing call has a MySQL transaction on that connection.
///
/// If the transaction's snapshot is older than the call's lock, the transaction checks its read
/// counters before it ends. The nested call cannot make that check, because it hands the connection
/// to the user's function.
pub(crate) async fn watch_snapshot<DB: Database>(
    connection: &mut DB::Connection,
    frame: &Frame,
) -> Result<(), Error> {
    if !snapshot::is_mysql::<DB>() {
        return Ok(());
    }
    let id = connection_id::<DB>(connection);
    let (Some(outer), Some((hold, locks))) = (transaction_on::<DB>(frame, id), frame.own_lock()) else {
        return Ok(());
    };
    frame.borrow_transaction(id, Certainty::Known);
    if frame.with_borrower(id, |own| own.snapshot != SnapshotCheck::Settled) == Some(true) {
        frame.clear_just_granted();
        snapshot::compare::<DB>(connection, hold, &outer, locks.databases().pool_states()).await?;
        frame.with_borrower(id, |own| own.snapshot = SnapshotCheck::Settled);
    }
    Ok(())
}

/// Returns a future that reads the request counters of the MySQL connections which the running call
/// is guessed to use, or `None` if there are none. Such a counter changes with every statement on its
/// connection. Await one such future before the body, and a second one after it.
pub(crate) fn watch_requests(moment: Moment) -> Option<BoxFuture<()>> {
    let frame = chain::current()?;
    let watched: Vec<_> = frame
        .outer_connections()
        .into_iter()
        .filter_map(|id| Some((id, transaction_on::<sqlx::MySql>(&frame, id)?)))
        .filter(|(id, outer)| outer.row.is_some() && is_worth_watching(&frame, *id, moment))
        .collect();
    if watched.is_empty() {
        return None;
    }
    let hold = frame.own_lock()?.0.clone();
    Some(Box::pin(async move {
        for (id, outer) in watched {
            let counter = snapshot::request_counter(&outer, &hold).await;
            frame.with_borrower(id, |own| {
                own.snapshot = match counter.map(SnapshotCheck::DueUnlessIdle) {
                    Some(first) if moment == Moment::BeforeBody => first,
                    Some(second) if second == own.snapshot => SnapshotCheck::Settled,
                    _ => SnapshotCheck::DueAfterWatching,
                };
            });
        }
    }))
}

/// When a request counter is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    BeforeBody,
    AfterBody,
}

fn is_worth_watching(frame: &Frame, connection: usize, moment: Moment) -> bool {
    let own = frame.with_borrower(connection, |own| (own.kept.clone(), own.certainty, own.snapshot));
    let Some((hold, Certainty::Guessed, check)) = own else { return false };
    if moment == Moment::AfterBody {
        return matches!(check, SnapshotCheck::DueUnlessIdle(_));
    }
    // A function that does use the connection pays for the queries only once in each transaction.
    let has_failed = frame.with_transaction_on(connection, |_, open| {
        let mut earlier = open.borrowers.iter().filter(|other| other.kept.function() == hold.function());
        earlier.any(|other| other.snapshot == SnapshotCheck::DueAfterWatching)
    });
    has_failed == Some(false) && !hold.kind().is_shared()
}

fn transaction_on<DB: Database>(frame: &Frame, connection: usize) -> Option<Arc<Running<DB>>> {
    frame.with_transaction_on(connection, |_, open| open.running.clone())?.downcast().ok()
}
