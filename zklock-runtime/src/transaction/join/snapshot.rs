//! Detects outdated reads by a locked call that borrows the connection of a MySQL transaction.

use std::sync::Arc;

use uuid::Uuid;

use super::{Joined, OuterOwner};
use crate::{
    error::Error,
    hold::Hold,
    transaction::{
        Running, TxSpec,
        begin::not_ready,
        commit::ended,
        database::Database,
        fence::{self, CreateIn, Fence, NotReady, Row},
        test_transaction::Outer,
    },
};

/// Prepares to detect outdated reads by a nested call that borrows the connection of the
/// transaction `outer`. The call takes a lock, but is not `transactional` itself.
///
/// This function updates the call's fence rows, which shows whether the transaction's snapshot is
/// older than the lock. If so, it saves the connection's read counters in `outer`, which checks
/// them before it ends. The nested call cannot make that check, because it hands the connection to
/// the user's function.
pub(crate) async fn watch_snapshot<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    outer: &Running<DB>,
    fence: &Fence,
) -> Result<(), Error> {
    const FENCED: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };
    let Some(Row { table, .. }) = outer.row.as_ref().filter(|_| !hold.kind().is_shared()) else {
        return Ok(());
    };
    // Create the rows first. Updating a missing row takes a gap lock, which would block calls on
    // other new paths.
    let rows: Vec<_> = hold.parts().iter().map(|part| Row::new(part, Uuid::nil(), table.clone())).collect();
    let rows: Vec<_> = rows.iter().collect();
    match fence::create_all::<DB>(connection, &rows, CreateIn::Outer).await {
        Err(NotReady::Failed(error)) if DB::is_conflict(&error) => return Err(ended(hold, error)),
        created => created.map_err(|error| not_ready::<DB>(hold, error))?,
    }
    let outer_owner = OuterOwner::Ours(outer.pool().clone());
    let mut joined =
        Joined::<DB>::begin(Outer::Given(connection), hold, FENCED, fence, outer_owner, None).await?;
    if let Some(since) = joined.stale_since.take() {
        outer.stale_since.get_or_init(|| since);
    }
    joined.commit().await
}
