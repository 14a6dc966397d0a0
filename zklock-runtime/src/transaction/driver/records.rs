//! The operations on `zklock_once` that each dialect implements.

use std::{sync::Arc, time::Duration};

use super::{Driver, SqlFuture};
use crate::transaction::{fence_row::Row, once_key::Once};

/// The database-specific statements for `once` records. Methods return plain sqlx errors. `table`
/// is the name of the `zklock_once` table, qualified with its schema on PostgreSQL.
pub trait Records: Driver + Claims<<Self as sqlx::Database>::Connection> {
    /// The SQL that creates the `zklock_once` table.
    const ONCE_TABLE: &'static str;

    /// Whether a call's own transaction stores its result with
    /// [`release_guard_and_store`](Self::release_guard_and_store), instead of right after the body.
    const STORES_AFTER_CHECK: bool;

    /// Returns whether a record that is inserted in `scope` reads as unfinished until a result is stored. Any other
    /// record already stands for a result without data, such as `()`, which then needs no statement. Only a
    /// record that the body cannot commit may go without the mark.
    fn marks_record(_scope: Scope) -> bool {
        true
    }

    /// Prepares the statements that [`Claims::insert_record`] would otherwise prepare.
    fn prepare_claim(_connection: &mut Self::Connection) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Advances the fence row, if there is one, and inserts the record, as the first statement of a call's own
    /// transaction. Blocks while another open transaction has inserted the same key.
    fn advance_and_claim(
        connection: &mut Self::Connection,
        identity: &Self::Identity,
        row: Option<&Row>,
        table: &str,
        once: &Once,
    ) -> impl SqlFuture<Claimed>;

    /// Reads the record if it has been committed, without waiting for a transaction that is
    /// inserting it. The connection has no open transaction, and must be closed after an error.
    fn read_committed(
        connection: &mut Self::Connection,
        table: &str,
        once: &Once,
    ) -> impl SqlFuture<Option<Record>>;

    /// Returns a value that is equal for two connections only if they find the same `zklock_once`, or
    /// `None` if there is no such value. This takes no snapshot and no lock.
    fn location(_connection: &mut Self::Connection) -> impl SqlFuture<Option<Vec<u8>>> {
        async { Ok(None) }
    }

    /// Returns whether the `search_path` that `connection` had at its login leads to `table`. The connection
    /// is in a transaction, and keeps its present `search_path`.
    fn login_finds(_connection: &mut Self::Connection, _table: &str) -> impl SqlFuture<bool> {
        async { Ok(true) }
    }

    /// Writes the serialized result `answer` to the record of the idempotency key.
    ///
    /// If the transaction has already ended or failed, this method must not overwrite another
    /// call's result. It should return `Ok` in that case, because a separate check before COMMIT
    /// reports the problem. If the write matches no row for another reason, the method must fail.
    fn store_result(
        connection: &mut Self::Connection,
        table: &str,
        once: &Once,
        answer: &str,
    ) -> impl SqlFuture<()>;

    /// Checks with [`release_guard`](Driver::release_guard) that zklock's transaction is still
    /// open, and only then stores the result of the `once` call. This order matters on databases
    /// where DDL in the user's function can commit the transaction early.
    ///
    /// Returns `Err` if the check fails. Otherwise returns `Ok` with the outcome of storing the
    /// result.
    fn release_guard_and_store(
        connection: &mut Self::Connection,
        identity: &Self::Identity,
        remaining: Option<Duration>,
        pending_result: &PendingResult,
    ) -> impl SqlFuture<sqlx::Result<()>> {
        async move {
            Self::release_guard(&mut *connection, identity, remaining).await?;
            Ok(Self::store_result(
                connection,
                &pending_result.table,
                &pending_result.once,
                &pending_result.answer,
            )
            .await)
        }
    }

    /// Deletes one batch of expired records, skipping locked ones. Returns the number of deleted
    /// records.
    fn clean_up_records(connection: &mut Self::Connection, table: &str) -> impl SqlFuture<u64>;
}

/// Returns whether the error says that the `zklock_once` table does not exist.
pub(crate) fn is_missing_once_table<DB: Driver>(error: &sqlx::Error) -> bool {
    DB::is_missing_table(error)
        && error.as_database_error().is_some_and(|error| error.message().contains("zklock_once"))
}

/// The statements that claim a key on a connection of type `C`. On PostgreSQL, that can be a transaction of any
/// library.
pub trait Claims<C: ?Sized> {
    /// Inserts the record, and never returns [`Claimed::Refused`]. Blocks while another open transaction has
    /// inserted the same key.
    fn insert_record(connection: &mut C, scope: Scope, table: &str, once: &Once) -> impl SqlFuture<Claimed>;

    /// Reads the record that has prevented an insert. On MySQL, the connection's last insert must have been for the
    /// same key.
    fn read_record(connection: &mut C, table: &str, once: &Once) -> impl SqlFuture<Option<Record>>;

    /// Deletes the record of `once` if it has expired. Call this only after `read_record`.
    fn expire(connection: &mut C, scope: Scope, table: &str, once: &Once) -> impl SqlFuture<()>;
}

/// The part of a transaction in which a call claims its key and runs its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The call's own transaction.
    Own,
    /// A savepoint that is rolled back if the call is dropped.
    Joined,
    /// A savepoint that stays if the call is dropped, so the caller can commit the record of an unfinished body.
    UntilCommit,
}

/// The outcome of trying to claim an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// The path's fence row is missing or rejected this holder's token, so the key was not claimed.
    Refused,
    /// The key is new, so the body should run.
    First,
    /// The key already has a record.
    Repeat,
}

#[cfg(any(feature = "postgres", feature = "sqlite"))]
impl Claimed {
    pub(crate) fn from_reply(is_inserted: bool) -> Self {
        if is_inserted { Self::First } else { Self::Repeat }
    }
}

/// A row of `zklock_once`, written by an earlier call.
#[derive(Debug)]
pub struct Record {
    pub(crate) function: String,
    pub(crate) parameters: Option<String>,
    pub(crate) path: String,
    pub(crate) answer: Option<String>,
    /// Whether the record's `keep` period has passed.
    pub(crate) is_expired: bool,
}

/// A serialized result that has not been written to its record yet.
#[derive(Debug)]
pub struct PendingResult {
    pub(crate) once: Arc<Once>,
    pub(crate) table: Arc<str>,
    pub(crate) answer: String,
}
