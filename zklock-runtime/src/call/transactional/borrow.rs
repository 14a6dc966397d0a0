//! Admits a call that receives the connection of an enclosing call's transaction without joining it.
//!
//! Such a call with a shared lock must wait for a writer's open transaction (G4). That transaction may ask for the
//! path again, so the call waits in the admission loop, as a joined reader does.

use std::time::Duration;

use super::join::JoinAttempts;
use crate::{
    boxed::boxed,
    call::{
        acquire::LockRequest,
        admission::FirstGrant,
        chain::{self, Frame, borrowers::SnapshotCheck},
        granted::Call,
    },
    error::Error,
    handle::locks::Locks,
    hold::Certainty,
    transaction::{Database, Detector, Running, connection_id},
};

/// Returns whether a call without `transactional` may need the admission loop in [`borrow`].
pub(crate) fn may_wait_for_writers(request: &LockRequest) -> bool {
    request.options.kind.is_shared()
        && chain::current().is_some_and(|frame| frame.find_transaction(|_, _| Some(())).is_some())
}

/// Prepares `call` for a body that uses `connection`. Does nothing unless an enclosing call has a transaction on
/// that connection.
pub(super) async fn borrow<DB: Database>(
    call: &mut Call,
    connection: &mut DB::Connection,
) -> Result<(), Error> {
    let id = connection_id::<DB>(connection);
    // On SQLite, the enclosing transaction is the only writer.
    let outer = call.frame.transaction_on::<DB>(id).filter(|_| !DB::ONE_WRITER);
    let Some((outer, mut admission)) = outer.and_then(|outer| Some((outer, call.admission.take()?))) else {
        return watch_snapshot::<DB>(connection, &call.frame).await;
    };
    // Only a `transactional` call may wait beyond its `wait` (G13).
    admission.deadline.extension = Some(Duration::ZERO);
    let (locks, first) = (call.guard.locks().clone(), call.guard.hold().clone());
    let detector = detector(&outer, &locks);
    let mut start = boxed(detector.start_reader(connection, &first)).await?;
    let attempts = &mut JoinAttempts { call, start: &mut start };
    if let Err(error) = admission.run(FirstGrant::Granted(first), attempts).await {
        start.give_up(&error).await;
        return Err(error);
    }
    boxed(detector.finish_reader(start)).await?;

    // The transaction must keep the last grant, so this step follows the wait.
    call.frame.borrow_transaction(id, Certainty::Known);
    if let Some(kept) = call.frame.with_borrower(id, |own| own.kept.clone()) {
        boxed(detector.defer(connection, &kept)).await?;
        call.frame.with_borrower(id, |own| own.snapshot = SnapshotCheck::Settled);
    }
    Ok(())
}

/// Prepares to detect outdated reads by the call `frame`, which is about to use `connection`. Does
/// nothing unless an enclosing call has a transaction on that connection.
///
/// If the transaction's snapshot is older than the call's lock, the transaction checks its read
/// counters before it ends. The nested call cannot make that check, because it hands the connection
/// to the user's function.
pub(super) async fn watch_snapshot<DB: Database>(
    connection: &mut DB::Connection,
    frame: &Frame,
) -> Result<(), Error> {
    let id = connection_id::<DB>(connection);
    let (Some(outer), Some((hold, locks))) = (frame.transaction_on::<DB>(id), frame.own_lock()) else {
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
        boxed(detector(&outer, locks).before_body(connection, hold, &kept)).await?;
        frame.with_borrower(id, |own| own.snapshot = SnapshotCheck::Settled);
    }
    Ok(())
}

pub(super) fn detector<'a, DB: Database>(outer: &'a Running<DB>, locks: &'a Locks) -> Detector<'a, DB> {
    Detector { outer, states: locks.databases().pool_states(), store: locks.store() }
}
