//! What each dialect can find out about the snapshot of a transaction.

use super::{Driver, SqlFuture};
use crate::transaction::fence_row::Row;

/// Compares a snapshot with the fence rows of an inner lock. The defaults describe a database with one writer.
pub trait Snapshots: Driver {
    /// Returns whether the transaction runs above READ COMMITTED.
    fn has_snapshot(_identity: &Self::Identity) -> bool {
        false
    }

    /// Returns whether the snapshot includes the commits of all transactions that have written `rows`. This writes
    /// nothing, and the caller must have waited for the open writers.
    fn compare_snapshot(_connection: &mut Self::Connection, _rows: &[&Row]) -> impl SqlFuture<Visibility> {
        async { Ok(Visibility::Current) }
    }

    /// Returns whether the server itself has refused a write, because the snapshot is too old for it.
    fn is_outdated_snapshot(_error: &sqlx::Error) -> bool {
        false
    }
}

/// Whether a transaction's snapshot includes what the previous holder of a lock committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Current,
    /// The snapshot was taken before the previous holder committed.
    Outdated,
}
