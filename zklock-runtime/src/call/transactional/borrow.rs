//! Admits a call that receives the connection of an enclosing call's transaction without joining it.
//!
//! Such a call with a shared lock must wait for a writer's open transaction (G4). That transaction may ask for the
//! path again, so the call waits in the admission loop, as a joined reader does.

use std::time::Duration;

use super::{
    inner_locks::{detector, watch_snapshot},
    join::JoinAttempts,
    open_writers,
};
use crate::{
    boxed::boxed,
    call::{
        acquire::LockRequest,
        admission::FirstGrant,
        chain::{self, borrowers::SnapshotCheck},
        granted::Call,
    },
    error::Error,
    hold::Certainty,
    transaction::{Database, connection_id},
};

/// Returns whether a call without `transactional` may need the admission loop. `is_kept` says that the call has a
/// bare `until_commit`.
pub(crate) fn may_wait_for_writers(request: &LockRequest, is_kept: bool) -> bool {
    (is_kept || request.options.kind.is_shared())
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
    let outer = if DB::ONE_WRITER { None } else { call.frame.transaction_on::<DB>(id) };

    if let Some(outer) = &outer
        && !call.guard.hold().kind().is_shared()
    {
        // If the detector is going to write the fence rows, that write waits for them.
        if !detector(outer, call.guard.locks()).is_fenced(call.guard.hold()) {
            boxed(open_writers::wait_in::<DB>(call, id, Some(connection))).await?;
        }
        call.admission = None;
    }

    let Some((outer, mut admission)) = outer.and_then(|outer| Some((outer, call.admission.take()?))) else {
        return watch_snapshot::<DB>(connection, &call.frame).await;
    };

    // Only a `transactional` call may wait beyond its `wait` (G13).
    admission.deadline.extension = Some(Duration::ZERO);
    let locks = call.guard.locks().clone();
    let first = call.guard.hold().clone();
    let detector = detector(&outer, &locks);
    let mut start = boxed(detector.start_reader(connection, &first)).await?;

    let attempts = &mut JoinAttempts { call, start: &mut start };
    if let Err(error) = admission.run(FirstGrant::Granted(first), attempts).await {
        return Err(start.give_up(error).await);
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
