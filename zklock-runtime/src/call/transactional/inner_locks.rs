//! Passes the inner locks of a call chain to the [`Detector`] of stale reads.

use std::{collections::HashSet, time::Duration};

use crate::{
    boxed::boxed,
    call::{
        chain::{Frame, OpenTransaction, borrowers::SnapshotCheck},
        granted::Call,
    },
    error::Error,
    handle::locks::Locks,
    hold::Certainty,
    kind::Kind,
    transaction::{Database, Detector, Running, Tx, connection_id},
};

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

/// Returns an error if the transaction may have read from a snapshot that is older than an inner lock.
pub(super) async fn check_inner_locks<DB: Database>(
    call: &Call,
    tx: &mut Tx<'_, DB>,
    open: Option<&OpenTransaction>,
) -> Result<(), Error> {
    let (Some(running), Some(open)) = (tx.running().cloned(), open) else { return Ok(()) };
    if open.borrowers.is_empty() && !running.inner_locks.has_pending_checks() {
        return Ok(());
    }
    if running.may_read_stale_data() {
        let raised = boxed(raised_semaphores(call, open)).await;
        running.inner_locks.raised_semaphores.get_or_init(|| raised);
    }
    let detector = detector(&running, call.guard.locks());
    boxed(detector.before_commit(tx, call.guard.hold(), open.unchecked_locks())).await
}

/// Returns the root ids of the inner semaphores that declare one permit, but have more. One permit can serve as
/// a mutex, so a semaphore counts as one unless its store answers in time.
async fn raised_semaphores(call: &Call, open: &OpenTransaction) -> HashSet<u64> {
    const LONGEST: Duration = Duration::from_secs(5);

    let mut asked = HashSet::new();
    let mut raised = HashSet::new();
    let ask = async {
        for guard in &open.joined {
            for part in guard.hold().parts() {
                if part.kind() == Kind::Permit(1)
                    && asked.insert(part.root_id())
                    && let Ok(queue) = guard.locks().store().inspect(part.path()).await
                    && queue.iter().any(|entry| entry.is_holder && entry.permits > Some(1))
                {
                    raised.insert(part.root_id());
                }
            }
        }
    };

    let limit = call.guard.hold().remaining().map_or(LONGEST, |left| LONGEST.min(left / 4));
    let _ = tokio::time::timeout(limit, ask).await;
    raised
}
