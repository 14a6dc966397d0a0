//! Protects a call that uses an enclosing transaction whose snapshot is older than its lock.
//!
//! If the call receives the connection itself, [`watch_snapshot`] counts the reads of its
//! body. Otherwise the transaction compares the snapshot with the lock before it commits, and fails if the
//! snapshot is older. That would also fail a call that zklock has only guessed to use the connection,
//! so `requests` tries to prove that a MySQL connection stayed idle during such a call.

#[cfg(feature = "mysql")]
mod requests;

use std::sync::Arc;

#[cfg(feature = "mysql")]
pub(crate) use self::requests::{Moment, watch_requests};
use super::chain::{Frame, borrowers::SnapshotCheck};
use crate::{
    boxed::boxed,
    error::Error,
    handle::locks::Locks,
    hold::Certainty,
    transaction::{Database, Running, connection_id, snapshot::Check},
};

/// Prepares to detect outdated reads by the call `frame`, which is about to use `connection`. Does
/// nothing unless an enclosing call has a transaction on that connection.
///
/// If the transaction's snapshot is older than the call's lock, the transaction checks its read
/// counters before it ends. The nested call cannot make that check, because it hands the connection
/// to the user's function.
pub(crate) async fn watch_snapshot<DB: Database>(
    connection: &mut DB::Connection,
    frame: &Frame,
) -> Result<(), Error> {
    let id = connection_id::<DB>(connection);
    let (Some(outer), Some((hold, locks))) = (transaction_on::<DB>(frame, id), frame.own_lock()) else {
        return Ok(());
    };
    // A shared lock waits for a writer's open transaction at every isolation level.
    if !outer.may_read_stale_data() && (DB::ONE_WRITER || !hold.kind().is_shared()) {
        return Ok(());
    }
    frame.borrow_transaction(id, Certainty::Known);
    if let Some(Some(kept)) =
        frame.with_borrower(id, |own| (own.snapshot != SnapshotCheck::Settled).then(|| own.kept.clone()))
    {
        frame.clear_just_granted();
        boxed(snapshot_check(&outer, locks).before_body(connection, hold, &kept)).await?;
        frame.with_borrower(id, |own| own.snapshot = SnapshotCheck::Settled);
    }
    Ok(())
}

pub(super) fn snapshot_check<'a, DB: Database>(outer: &'a Running<DB>, locks: &'a Locks) -> Check<'a, DB> {
    Check { outer, states: locks.databases().pool_states(), store: locks.store() }
}

pub(super) fn transaction_on<DB: Database>(frame: &Frame, connection: usize) -> Option<Arc<Running<DB>>> {
    frame.with_transaction_on(connection, |_, open| open.running.clone())?.downcast().ok()
}
