use std::{fmt, future::Future, sync::Arc, time::Duration};

use sqlx::{Connection, Transaction};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use super::{
    Isolation,
    fence::{FenceTable, Row},
    once::Records,
    tables::Found,
};

/// The options that a pool of `DB` connects with.
pub(crate) type Options<DB> = <<DB as sqlx::Database>::Connection as Connection>::Options;

/// Whether a statement may still run: asked from the database's own thread.
pub(crate) type MayRun = Arc<dyn Fn() -> bool + Send + Sync>;

/// The savepoint of ours that stands from BEGIN until right before COMMIT. That it can be released shows that the
/// transaction is still the one that was begun.
pub(crate) const GUARD: &str = "zklock_guard";

/// A database that zklock can run a transaction on: `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, each with the feature
/// `postgres`, `mysql` or `sqlite`. Nobody else can implement it.
pub trait Database: Driver + FenceTable + Records {}

impl<DB: Driver + FenceTable + Records> Database for DB {}

/// What each database does in its own way; all that they share stands elsewhere. Errors are the driver's own, for the
/// caller to judge.
pub trait Driver: sqlx::Database {
    /// Finds one transaction again from another connection.
    type Mark: fmt::Debug + Send + Sync + 'static;

    /// The SQL that creates the fence table.
    const FENCE_TABLE: &'static str;

    /// Whether the driver's count of open levels is right at any time, or only after [`settle`](Self::settle).
    const COUNTS_AT_ONCE: bool = true;

    /// Whether the database lives in this process: its driver itself undoes a BEGIN that nobody waits for, a stop from
    /// outside only tells the connection's owner, and the last connection closed may be the end of the data.
    const IN_PROCESS: bool = false;

    /// Whether a statement that fails, or DDL, may end the transaction, so that those after it take effect one by one.
    const ENDS_SILENTLY: bool = true;

    /// Whether a table can be created in a transaction that goes on, and is undone with it.
    const CREATES_WITHIN: bool = false;

    /// Whether there is one writing transaction at a time: a second one of the same task would wait for the first, which
    /// waits for it.
    const ONE_WRITER: bool = false;

    /// Whether a rollback undoes all that was written. Else [`has_undone_all`](Self::has_undone_all) tells.
    const UNDOES_ALL: bool = true;

    /// Where our tables are along `search_path`, or along that of the connection. `None` where they have only their short names.
    fn find_tables(
        connection: &mut Self::Connection,
        search_path: Option<&str>,
    ) -> impl Future<Output = sqlx::Result<Option<Found>>> + Send {
        let _ = (connection, search_path);
        async { Ok(None) }
    }

    /// Whether the search path was set since the login.
    fn looks_elsewhere(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<bool>> + Send {
        let _ = connection;
        async { Ok(false) }
    }

    /// A mark for a transaction that is about to begin.
    fn mark(writer: Uuid, may_run: MayRun) -> Self::Mark;

    /// BEGIN with limits, isolation and our savepoint. When it fails, or is dropped, the connection is good for
    /// nothing but to be closed.
    fn begin(
        connection: &mut Self::Connection,
        mark: &Self::Mark,
        limits: Limits,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// The first statement: raises the fence row. False when it is not to be raised by us. `None` for a mark in a
    /// transaction that is not ours to find again.
    fn raise(
        connection: &mut Self::Connection,
        mark: Option<&Self::Mark>,
        row: &Row,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// The same for a further row of that transaction.
    fn raise_another(
        connection: &mut Self::Connection,
        mark: &Self::Mark,
        row: &Row,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send {
        Self::raise(connection, Some(mark), row)
    }

    /// The same in a transaction of the caller's, which may have read before, and with what that one sees. `None` when the row
    /// is not to be raised by us.
    fn raise_within(
        connection: &mut Self::Connection,
        row: &Row,
    ) -> impl Future<Output = sqlx::Result<Option<Sight>>> + Send {
        async { Ok(Self::raise(connection, None, row).await?.then_some(Sight::Current)) }
    }

    /// Whether something was read since that may be older than the lock.
    fn has_read(
        connection: &mut Self::Connection,
        since: Reads,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send {
        let _ = (connection, since);
        async { Ok(false) }
    }

    /// The first statement where there is no fence: notes what the mark needs.
    fn identify(
        connection: &mut Self::Connection,
        mark: &Self::Mark,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Releases our savepoint, the step before COMMIT. Fails when the transaction is not the one that was begun.
    ///
    /// A round trip of its own: were COMMIT in the same message and its answer lost, a transaction that the body had
    /// committed by itself would look just like one that we have committed.
    fn release_guard(
        connection: &mut Self::Connection,
        remaining: Option<Duration>,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Returns to a savepoint, which also brings a transaction back that has failed since.
    fn return_to(
        connection: &mut Self::Connection,
        savepoint: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// There is no savepoint of this name, or no transaction that one could be in. With an empty name, whatever the name.
    fn is_no_savepoint(error: &sqlx::Error, savepoint: &str) -> bool;

    /// Tells a statement that runs in this process to stop, where there is such a thing.
    fn interrupt(mark: &Self::Mark) {
        let _ = mark;
    }

    /// From here on nothing is stopped that runs on the connection.
    fn let_run(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        let _ = connection;
        async { Ok(()) }
    }

    /// Ends the statement that runs in the transaction from a connection of its own, and not the transaction. What is
    /// told so may come to an end by itself first: the connection is then good for its owner only.
    fn cancel(options: &Options<Self>, mark: &Self::Mark) -> impl Future<Output = sqlx::Result<()>> + Send {
        let _ = (options, mark);
        async { Ok(()) }
    }

    /// Waits until all that was queued on the connection is done.
    fn settle(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        let _ = connection;
        async { Ok(()) }
    }

    /// Whether the rollback that was the last statement has undone all that it was to undo: what tables without transactions
    /// got stands.
    fn has_undone_all(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<bool>> + Send {
        let _ = connection;
        async { Ok(true) }
    }

    /// The bare statement.
    fn plain_rollback(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Rolls back all levels, whatever state the connection is in. `Ok` means that nothing is open any more, and that the next
    /// borrower of the connection gets the answers to what it asks.
    fn roll_back(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        roll_back_all::<Self>(connection)
    }

    /// Undoes what BEGIN changed in the session, once the transaction has ended.
    fn restore(
        connection: &mut Self::Connection,
        mark: &Self::Mark,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        let _ = (connection, mark);
        async { Ok(()) }
    }

    /// A savepoint in the transaction of somebody else. Dropping the future does that transaction no harm.
    fn savepoint(connection: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        Self::TransactionManager::begin(connection, None)
    }

    /// Releases the driver's innermost savepoint, which has this name: what came after it is a part of what is around it.
    ///
    /// Whoever is dropped on the way has the driver roll back to it, though it may be gone: the next statement on the
    /// connection would fail, or an older one of the same name be found. So, until [`tidy`](Self::tidy), another one stands
    /// in its place, except where the driver itself sees to that.
    fn release(
        connection: &mut Self::Connection,
        savepoint: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Has the driver count a level less, and takes the savepoint away that nothing came after.
    fn tidy(
        connection: &mut Self::Connection,
        savepoint: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// The driver's own kind of transaction, nested in the one that is open. Dropping the future does no harm to those
    /// around it, as far as the driver allows.
    fn nested(
        connection: &mut Self::Connection,
    ) -> impl Future<Output = sqlx::Result<Transaction<'_, Self>>> + Send {
        Transaction::begin(connection, None)
    }

    /// Ends the transaction from a connection of its own. True when its end is confirmed, or nothing can come of it any more:
    /// to find nothing is no confirmation.
    fn stop(
        options: &Options<Self>,
        mark: &Self::Mark,
        row: Option<&Row>,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Whether [`stop`](Self::stop) has found the transaction that was begun still open, and ended it with a rollback: nothing that
    /// was done in it stands, though its owner was not there to say so.
    fn is_undone(mark: &Self::Mark) -> bool {
        let _ = mark;
        false
    }

    /// Whether the transaction took effect, by a read that waits for its end. `None` when not even its end can be told.
    fn resolve(
        options: &Options<Self>,
        mark: &Self::Mark,
        row: &Row,
    ) -> impl Future<Output = sqlx::Result<Option<Verdict>>> + Send;

    /// Whether both lead to one database by what they say. False when that cannot be told.
    fn is_same_place(one: &Options<Self>, other: &Options<Self>) -> bool;

    /// Whether the servers have said that both transactions are in one database. False when they have not been asked.
    fn is_same_database(one: &Self::Mark, other: &Self::Mark) -> bool {
        let _ = (one, other);
        false
    }

    /// The answer to COMMIT says that nothing was committed.
    fn is_refusal(error: &sqlx::Error) -> bool;

    /// The database chose this transaction to give way: the same may be tried again.
    fn is_conflict(error: &sqlx::Error) -> bool;

    /// The fence table does not exist.
    fn is_missing_table(error: &sqlx::Error) -> bool;

    /// We may not create the fence table, and trying again does not help. A server that only reads just now is not meant:
    /// another one may take its place.
    fn is_forbidden(error: &sqlx::Error) -> bool;
}

/// What BEGIN sets.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time that the hold has left, if it is limited.
    pub(crate) remaining: Option<Duration>,
    /// How much longer the reaper may take to roll back.
    #[cfg_attr(
        not(any(feature = "postgres", feature = "mysql")),
        expect(dead_code, reason = "SQLite has no limit of its own")
    )]
    pub(crate) grace: Duration,
    #[cfg_attr(
        not(any(feature = "postgres", feature = "mysql")),
        expect(dead_code, reason = "SQLite knows one")
    )]
    pub(crate) isolation: Option<Isolation>,
    /// Whether the fence row is raised next.
    #[cfg_attr(
        not(feature = "postgres"),
        expect(dead_code, reason = "only PostgreSQL marks a transaction in BEGIN")
    )]
    pub(crate) fenced: bool,
}

impl Limits {
    /// Rounded up: the database must not be quicker than the reaper, who gives the better error.
    pub(crate) fn millis(&self) -> Option<u64> {
        self.remaining.map(rounded_up)
    }

    /// The same for limits that end the connection. Whoever rolls back on it must be done before: else nobody can say any more
    /// what became of the transaction.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn last_millis(&self) -> Option<u64> {
        self.remaining.map(|remaining| rounded_up(remaining.saturating_add(self.grace)))
    }
}

fn rounded_up(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

/// What a transaction of the caller's shows to a call that has joined it.
#[derive(Clone, Copy, Debug)]
pub enum Sight {
    /// All that was committed under the lock, or the database refuses what is written by anything older.
    Current,
    /// What was there before the last holder committed.
    Behind(Reads),
}

/// How much was read on a connection up to a moment.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "mysql"), expect(dead_code, reason = "the others have no need to count"))]
pub struct Reads {
    pub(crate) selects: u64,
    /// The number of the last statement.
    pub(crate) last: u32,
}

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It took effect.
    Committed,
    /// It did not, and cannot any more.
    NotCommitted,
    /// It has ended, and left no trace that would tell how.
    Unknown,
}

impl Isolation {
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn sql(self) -> &'static str {
        match self {
            Self::ReadUncommitted => "READ UNCOMMITTED",
            Self::ReadCommitted => "READ COMMITTED",
            Self::RepeatableRead => "REPEATABLE READ",
            Self::Serializable => "SERIALIZABLE",
        }
    }
}

/// Rolls back level by level until none is left.
pub(crate) async fn roll_back_all<DB: Driver>(connection: &mut DB::Connection) -> sqlx::Result<()> {
    let depth = DB::TransactionManager::get_transaction_depth(connection);
    // A statement that was cut off answers first, with its own error and in place of the rollback.
    let mut tries = depth + 2;
    loop {
        // At depth zero the driver sends nothing, though one may be open that it has lost count of.
        let rolled_back = match DB::TransactionManager::get_transaction_depth(connection) {
            0 => DB::plain_rollback(connection).await,
            _ => DB::TransactionManager::rollback(connection).await,
        };
        match rolled_back {
            Ok(()) if DB::TransactionManager::get_transaction_depth(connection) == 0 => return Ok(()),
            Err(error @ sqlx::Error::Database(_)) if tries == 0 => return Err(error),
            Ok(()) | Err(sqlx::Error::Database(_)) => tries = tries.saturating_sub(1),
            Err(error) => return Err(error),
        }
    }
}

/// Queues the rollback of all levels deeper than `depth`: begun inside and forgotten, or cut off on their way. Whether no deeper
/// one is counted any more: a savepoint around it cannot be returned to without the driver losing count.
pub(crate) fn unwind<DB: Database>(connection: &mut DB::Connection, depth: usize) -> bool {
    if DB::COUNTS_AT_ONCE {
        for _ in depth..DB::TransactionManager::get_transaction_depth(connection) {
            DB::TransactionManager::start_rollback(connection);
        }
    }
    DB::TransactionManager::get_transaction_depth(connection) <= depth
}

/// Whether a server speaks of this savepoint, and not of one whose name goes on: `_sqlx_savepoint_1` is not `_sqlx_savepoint_10`.
pub(crate) fn is_named(message: &str, savepoint: &str) -> bool {
    let goes_on = |rest: &str| rest.starts_with(|next: char| next.is_ascii_digit());
    message.match_indices(savepoint).any(|(at, name)| !goes_on(&message[at + name.len()..]))
}

/// The code of a database's own error.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(crate) fn code(error: &sqlx::Error) -> Option<std::borrow::Cow<'_, str>> {
    error.as_database_error().and_then(sqlx::error::DatabaseError::code)
}
