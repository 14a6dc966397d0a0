//! What each dialect can find out about the snapshot and the reads of a transaction.

use std::collections::BTreeSet;

use super::{Driver, SqlFuture};
use crate::transaction::fence_row::Row;

/// The statements of the detector of stale reads. The defaults describe a database without outdated
/// snapshots.
pub trait Snapshots: Driver {
    /// Whether a transaction can overwrite a row that has changed since its snapshot.
    const OVERWRITES_NEWER_ROWS: bool = false;

    /// When a transaction at REPEATABLE READ takes its snapshot.
    const SNAPSHOT_TIME: SnapshotTime = SnapshotTime::FirstStatement;

    /// Returns whether the transaction may read from an old snapshot, and commit a result that no serial order
    /// of the transactions could give.
    fn may_read_stale_data(_identity: &Self::Identity) -> bool {
        false
    }

    /// Asks the server whether the transaction has no snapshot after all, although it
    /// [may read stale data](Self::may_read_stale_data) as far as its identity shows.
    fn is_read_committed(_connection: &mut Self::Connection) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Advances those of `rows` that exist and are not locked, and returns whether those were all. The rows
    /// belong to one lock store, and the transaction [is at READ COMMITTED](Self::is_read_committed).
    fn advance_free_rows(_connection: &mut Self::Connection, _rows: &[Row]) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Returns whether the snapshot includes the commits of all transactions that have written `rows`. This
    /// writes nothing. `InnoDB` waits for an open writer, whereas PostgreSQL soon reports an outdated snapshot.
    fn compare_snapshot(_connection: &mut Self::Connection, _rows: &[&Row]) -> impl SqlFuture<Visibility> {
        async { Ok(Visibility::Current) }
    }

    /// Returns the read counters, and what the transaction has read after `since`, the
    /// previous result. This takes no snapshot. Returns `None` if the database compares its snapshot before a
    /// body instead.
    fn count_reads(
        _connection: &mut Self::Connection,
        _identity: &Self::Identity,
        _since: Option<ReadCounters>,
        _is_read_committed: bool,
    ) -> impl SqlFuture<Option<(ReadCounters, Reads)>> {
        async { Ok(None) }
    }

    /// Returns whether a locking read may use the snapshot for one of its `dependencies`.
    fn may_use_snapshot(
        _connection: &mut Self::Connection,
        _dependencies: &[&Dependency],
    ) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Changes the session's settings that [`has_read`](Self::has_read) needs, and completes the `counters` of
    /// [`Visibility::Stale`].
    fn start_watching(
        _connection: &mut Self::Connection,
        counters: ReadCounters,
    ) -> impl SqlFuture<ReadCounters> {
        async move { Ok(counters) }
    }

    /// Returns whether the transaction may have read from its snapshot since the read counters in
    /// `since` were recorded.
    fn has_read(_connection: &mut Self::Connection, _since: ReadCounters) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Undoes [`start_watching`](Self::start_watching), in case [`has_read`](Self::has_read) has not done so.
    fn stop_watching(_connection: &mut Self::Connection) -> impl SqlFuture<()> {
        async { Ok(()) }
    }
}

/// The moment at which a transaction takes its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotTime {
    /// The snapshot exists before any inner lock, so the detector can read a fence row before the inner body.
    FirstStatement,
    /// Reading a fence row could take the snapshot, which would then be outdated for the next inner lock.
    #[cfg_attr(not(feature = "mysql"), allow(dead_code, reason = "only InnoDB waits for a read"))]
    FirstRead,
}

/// Whether a transaction's snapshot includes what the previous holder of a lock committed. This
/// matters when a nested call acquires the lock after the transaction has begun.
#[derive(Clone, Copy, Debug)]
pub enum Visibility {
    /// The snapshot includes everything committed under the lock, or the database itself rejects
    /// writes based on older data.
    Current,
    /// The snapshot was taken before the previous holder committed.
    Stale(ReadCounters),
}

/// A connection's read counters at one moment, used to detect later reads from a stale snapshot.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "mysql"), expect(dead_code, reason = "only MySQL needs all fields"))]
pub struct ReadCounters {
    pub(crate) selects: u64,
    /// The id of the most recent statement in `SHOW PROFILES`.
    pub(crate) last: u32,
}

/// What a transaction has read between two values of its [`ReadCounters`].
#[derive(Debug, Default)]
pub struct Reads {
    /// Whether a SELECT is not known to be a locking read.
    pub(crate) has_plain_read: bool,
    pub(crate) dependencies: BTreeSet<Dependency>,
}

/// The name of a table, a view or a function in a locking read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dependency {
    pub(crate) schema: Option<String>,
    pub(crate) name: String,
    pub(crate) is_function: bool,
}
