//! The statements with which each dialect proves that a commit has been replicated.

use std::time::Duration;

use super::{Driver, Options, SqlFuture};
use crate::transaction::{fence_row::Row, once_key::Once};

/// The steps of a *proof*, which is a small transaction on a server that shows an earlier commit. A synchronous
/// replica that confirms the proof has the earlier commit too. The defaults suit a database without replicas.
pub trait Replicas: Driver {
    /// Returns whether the server makes commits wait for replicas.
    fn has_replicas(_connection: &mut Self::Connection) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Opens a connection, and begins the proof of a commit that `Abort::resolve` has found. Returns `None` if that
    /// commit needs no proof.
    fn begin_proof(
        _options: &Options<Self>,
        _identity: &Self::Identity,
        _row: &Row,
    ) -> impl SqlFuture<Option<Self::Connection>> {
        async { Ok(None) }
    }

    /// Begins the proof of the commit that has written the record of `once`. Fails if the server lacks that record.
    fn begin_proof_of_record(
        _connection: &mut Self::Connection,
        _table: &str,
        _once: &Once,
    ) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Commits a proof, and returns whether the replicas have confirmed it within `limit`. If not, this method tries
    /// to end the server's wait from another connection, because the server does not notice a closed socket meanwhile.
    fn commit_proof(
        _connection: Self::Connection,
        _options: &Options<Self>,
        _limit: Duration,
    ) -> impl Future<Output = bool> + Send {
        async { false }
    }
}
