//! The checks for a locked fence row that each dialect implements.

use std::time::Duration;

use sqlx::Pool;

use super::{Driver, SqlFuture};
use crate::transaction::{fence_row::Row, pool::state::PoolState};

/// The statements that find out whether another transaction has locked a fence row.
pub trait RowLocks: Driver {
    /// Whether [`are_free`] keeps the rows, or the gaps of missing rows, locked until
    /// the open transaction ends.
    const CHECK_KEEPS_LOCKS: bool;

    /// Whether a search for a missing row can lock the gap around that row, and so block other paths.
    const LOCKS_GAPS: bool = false;

    /// An expression for the name of the isolation level. On MySQL, it misses a level that was set for one
    /// transaction only.
    const ISOLATION_LEVEL: &'static str = "'SERIALIZABLE'";

    /// How long the database waits for a locked row by default. A call without a `timeout` waits for at
    /// least this long.
    const USUAL_WAIT: Option<Duration>;

    /// Waits for up to `limit` for each transaction that has written or inserted one of `rows`. This changes no data
    /// and no setting, and works inside and outside a transaction.
    fn await_writers(
        connection: &mut Self::Connection,
        rows: &[&Row],
        limit: Duration,
        waiter: Waiter,
    ) -> impl SqlFuture<Writers>;

    /// Returns `true` only if all `rows` exist and have no open writer. A dialect implements this if it is cheaper than
    /// [`await_writers`](Self::await_writers). `connection` must have no open transaction.
    fn exist_without_writers(_connection: &mut Self::Connection, _rows: &[Row]) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Returns whether the transaction's snapshot includes the commits of all transactions that have written `rows`.
    /// This writes nothing, and the caller must have waited for the open writers.
    fn compare_snapshot(_connection: &mut Self::Connection, _rows: &[&Row]) -> impl SqlFuture<Visibility> {
        async { Ok(Visibility::Current) }
    }

    /// Returns those of `rows` that an unfenced call must check in its transaction, where a check can disturb other
    /// calls. A second connection from `pool` may rule rows out, within the time `remaining`. `is_first_check` says
    /// that the call has not had to check any row yet.
    fn rows_to_check(
        _connection: &mut Self::Connection,
        _identity: &Self::Identity,
        _pool: &Pool<Self>,
        _state: &PoolState,
        rows: Vec<Row>,
        _remaining: Option<Duration>,
        _is_first_check: bool,
    ) -> impl SqlFuture<Vec<Row>> {
        async { Ok(rows) }
    }

    /// Unlocks the rows that checks have locked since `savepoint`, as far as the database allows that.
    fn unlock(_connection: &mut Self::Connection, _savepoint: &str) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Returns `false` if no other transaction can be waiting for the one on `connection`. The caller must have
    /// written nothing since `savepoint`.
    fn may_deadlock(_connection: &mut Self::Connection, _savepoint: &str) -> impl SqlFuture<bool> {
        async { Ok(true) }
    }

    /// Creates the missing `rows` of a joined call outside the transaction on `connection`. The call's
    /// lock times out after `remaining`, and `pool` probably leads to the same database. `identity` is set if zklock has
    /// begun the transaction.
    fn create_ahead(
        _connection: &mut Self::Connection,
        _identity: Option<&Self::Identity>,
        _pool: &Pool<Self>,
        _state: &PoolState,
        _rows: Vec<Row>,
        _remaining: Option<Duration>,
    ) -> impl SqlFuture<Creation> {
        async { Ok(Creation::Impossible) }
    }

    /// Does the same as [`are_free`] in a joined transaction, but may insert missing rows to avoid locking their gaps.
    /// The caller must hold the lock, and a `limit` of `Duration::MAX` means no limit. If the server drops statements,
    /// the same message fills in `identity`.
    ///
    /// `may_advance` says that the call has only one row, which a dialect advances if that needs no further message.
    fn lock_rows(
        connection: &mut Self::Connection,
        _identity: Option<&Self::Identity>,
        rows: &[&Row],
        limit: Duration,
        _may_advance: bool,
    ) -> impl SqlFuture<Locked> {
        async move { are_free::<Self>(connection, rows, limit).await.map(Locked::from_reply) }
    }

    /// Returns the limit that an operator has set for each wait at a row, or `Duration::MAX` if there is none.
    fn lock_timeout(_connection: &mut Self::Connection) -> impl SqlFuture<Duration> {
        async { Ok(Duration::MAX) }
    }
}

/// Returns `false` if a transaction that has written one of `rows` is still open after `limit`.
pub(crate) async fn are_free<DB: RowLocks>(
    connection: &mut DB::Connection,
    rows: &[&Row],
    limit: Duration,
) -> sqlx::Result<bool> {
    Ok(DB::await_writers(connection, rows, limit, Waiter::Writer).await? != Writers::Open)
}

/// The kind of call that waits for fence rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// The call is going to write the rows.
    Writer,
    /// The call has a shared lock, whose holders must not block each other. It may write nothing at all, so its
    /// check must not use a transaction id either. For such a call, a missing fence table has no writers.
    Reader,
}

/// Whether a transaction's snapshot includes what the previous holder of a lock committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Current,
    /// The snapshot was taken before the previous holder committed.
    Outdated,
}

/// The result of [`RowLocks::lock_rows`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(dead_code, reason = "SQLite needs no message")
)]
pub enum Locked {
    /// Another transaction still has one of the rows.
    Blocked,
    /// The rows are free, and have not been advanced.
    Free,
    /// The only row has been advanced. After `Outdated`, the caller must undo that write.
    Advanced(Visibility),
}

impl Locked {
    pub(crate) fn from_reply(are_free: bool) -> Self {
        if are_free { Self::Free } else { Self::Blocked }
    }
}

/// The result of [`RowLocks::await_writers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writers {
    Ended,
    Open,
    /// The connection lacks the right to check the rows.
    Hidden,
}

/// The result of [`RowLocks::create_ahead`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mysql"), allow(dead_code, reason = "the other databases lock no gaps"))]
pub enum Creation {
    /// All rows exist.
    Done,
    /// The pool leads to another database.
    Impossible,
    /// Some rows may still be missing, and a later call should try again.
    Failed,
}
