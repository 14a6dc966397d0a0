//! Detects outdated reads by a locked call that uses a MySQL transaction without joining it.

use std::{any::TypeId, sync::Arc};

use super::{Joined, OuterOwner};
use crate::{
    error::Error,
    hold::{Certainty, Hold},
    transaction::{
        PoolStates, Running, Tx, TxSpec, commit::not_committed, database::Database, second_connection,
        test_transaction::OuterConnection,
    },
};

/// Checks the snapshot of `tx` against the locks of inner calls that may have received the connection
/// inside an argument. Returns an error if the transaction must not commit.
///
/// The bodies have already run, and zklock cannot tell whether they read from the snapshot. So an
/// outdated snapshot always fails the transaction.
pub(crate) async fn check_borrowers<DB: Database>(
    tx: &mut Tx<'_, DB>,
    holds: Vec<(Arc<Hold>, Certainty)>,
    states: &PoolStates,
) -> Result<(), Error> {
    let Some(outer) = tx.running().filter(|_| is_mysql::<DB>()).cloned() else { return Ok(()) };
    for (hold, certainty) in holds {
        // `Error::Database` and `Error::Fenced` would tell the caller that the body has not run.
        let after_the_body = |error| match error {
            Error::Database { path, source } => Error::NotCommitted { path, rolled_back: true, source },
            error @ Error::Fenced { .. } => not_committed(&hold, error),
            error => error,
        };
        let connection = tx.connection().map_err(after_the_body)?;
        if compare::<DB>(connection, &hold, &outer, states).await.map_err(after_the_body)? {
            // This check also turns off the profiling that `compare` has turned on.
            drop(tx.stale_read_error().await);
            let remedy = if certainty == Certainty::Guessed { WRONG_GUESS } else { "" };
            return Err(not_committed(&hold, format!("{HIDDEN_READ}{remedy}")));
        }
    }
    Ok(())
}

pub(crate) fn is_mysql<DB: Database>() -> bool {
    TypeId::of::<DB>() == TypeId::of::<sqlx::MySql>()
}

const HIDDEN_READ: &str = "the body may have read from a snapshot that is older than its lock. One of its \
    arguments can contain the connection of the outer transaction, which took its snapshot before another \
    holder of the lock committed. zklock's own check in an earlier nested call can have taken that snapshot. \
    Run the outer transaction again. To avoid this, give the outer call \
    `transactional(isolation = \"read committed\")`";

const WRONG_GUESS: &str =
    ". If the inner function never uses that connection, give it `until_commit = false`";

/// Returns a number that changes with every statement on the connection of `outer`, or `None` if the
/// server does not reveal it well before the lock `hold` times out.
pub(crate) async fn request_counter(outer: &Running<sqlx::MySql>, hold: &Hold) -> Option<u64> {
    let rows =
        second_connection::fetch(outer.pool(), outer.identity.request_counter_query()?, hold.remaining())
            .await?;
    sqlx::Row::try_get_unchecked(rows.first()?, 0).ok()
}

/// Advances the fence rows of `hold`, and returns whether the snapshot of the transaction `outer` is
/// older than that lock. If so, this saves the connection's read counters in `outer`.
pub(crate) async fn compare<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    outer: &Running<DB>,
    states: &PoolStates,
) -> Result<bool, Error> {
    const FENCED: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };
    if outer.row.is_none() || hold.kind().is_shared() {
        return Ok(false);
    }
    let outer_owner = OuterOwner::Ours(outer.pool().clone());
    let mut joined =
        Joined::<DB>::begin(OuterConnection::Given(connection), hold, FENCED, states, outer_owner, None)
            .await?;
    let stale_since = joined.stale_since.take();
    if let Some(since) = stale_since {
        outer.stale_since.get_or_init(|| since);
    }
    joined.commit().await?;
    Ok(stale_since.is_some())
}
