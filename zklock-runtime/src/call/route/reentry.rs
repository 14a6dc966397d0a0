//! Sends a joined call through the steps of `until_commit` if its transaction has already locked one of the
//! paths in that way (G10). The queue would grant such a path only after the commit.

use std::time::Duration;

use sqlx::PgConnection;

use super::until_commit::is_enclosing;
use crate::{
    call::{acquire::LockRequest, chain},
    transaction::{
        connection_id,
        until_commit::held::{self, HeldPaths},
    },
};

/// Returns `true` if the transaction on `connection` has a transaction lock on a path of `request`, which
/// no enclosing call holds. If the connection fails, the later steps of the call report that.
pub(crate) async fn reenters_until_commit(connection: &mut PgConnection, request: &LockRequest) -> bool {
    let LockRequest { locks, paths, options, .. } = request;
    if !locks.databases().until_commit().is_used()
        || is_enclosing(connection_id::<sqlx::Postgres>(connection))
    {
        return false;
    }
    let Some(session) = locks.store().expected(paths) else { return false };
    let read = tokio::time::timeout(options.timeout.unwrap_or(Duration::MAX), HeldPaths::read(connection));
    let Ok(Ok(HeldPaths(held))) = read.await else { return false };
    paths
        .iter()
        .filter(|path| chain::current().is_none_or(|frame| frame.hold_of(locks.id(), path).is_none()))
        .filter_map(|path| held.get(&held::id(&session.ensemble.to_bytes(), path)))
        .any(|entry| entry.is_transaction_lock)
}
