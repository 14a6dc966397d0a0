//! The operations on `zklock_once` that each dialect implements.

use std::{sync::Arc, time::Duration};

use sqlx::{ColumnIndex, Decode, Type};

use super::{Driver, SqlFuture};
use crate::transaction::{fence_row::Row, once_key::Once};

/// The database-specific statements for `once` records. Methods return plain sqlx errors. `table`
/// is the name of the `zklock_once` table, qualified with its schema on PostgreSQL.
pub trait Records: Driver {
    /// The SQL that creates the `zklock_once` table.
    const ONCE_TABLE: &'static str;

    /// Whether a DDL statement, such as `CREATE TABLE`, implicitly commits the open transaction.
    ///
    /// If so, the user's function can commit the record of its idempotency key too early. Every
    /// finished call therefore stores a result, even an empty one. A record without a result then
    /// belongs to an unfinished call.
    const COMMITS_BY_DDL: bool = false;

    /// Whether a call's own transaction stores its result with
    /// [`release_guard_and_store`](Self::release_guard_and_store), instead of right after the body.
    const STORES_AFTER_CHECK: bool = Self::COMMITS_BY_DDL;

    /// Prepares the statements that [`claim`](Self::claim) would otherwise prepare.
    fn prepare_claim(_connection: &mut Self::Connection) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Advances the fence row, if there is one, and inserts the record, as the transaction's first
    /// statement. Blocks while another open transaction has inserted the same key.
    fn claim(
        connection: &mut Self::Connection,
        identity: Option<&Self::Identity>,
        row: Option<&Row>,
        table: &str,
        once: &Once,
    ) -> impl SqlFuture<Claimed>;

    /// Reads the latest committed version of the record, regardless of the transaction's snapshot.
    /// On MySQL, the connection's last [`claim`](Self::claim) must have been for the same key.
    fn read_record(
        connection: &mut Self::Connection,
        table: &str,
        once: &Once,
    ) -> impl SqlFuture<Option<Record>>;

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

    /// Deletes the record of `once` if it has expired. Call this only after `read_record`.
    fn expire(connection: &mut Self::Connection, table: &str, once: &Once) -> impl SqlFuture<()>;

    /// Deletes one batch of expired records, skipping locked ones. Returns the number of deleted
    /// records.
    fn clean_up_records(connection: &mut Self::Connection, table: &str) -> impl SqlFuture<u64>;

    /// Returns whether the error says that the `zklock_once` table does not exist.
    fn is_missing_once_table(error: &sqlx::Error) -> bool;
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

impl Record {
    /// Decodes a row with the columns `function_name, parameters, path, answer`, followed by a
    /// boolean for `is_expired`.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "MySQL reads these columns as bytes"))]
    pub(crate) fn read<R>(row: &R) -> sqlx::Result<Self>
    where
        R: sqlx::Row,
        usize: ColumnIndex<R>,
        String: for<'r> Decode<'r, R::Database> + Type<R::Database>,
        bool: for<'r> Decode<'r, R::Database> + Type<R::Database>,
    {
        Ok(Self {
            function: row.try_get(0)?,
            parameters: row.try_get(1)?,
            path: row.try_get(2)?,
            answer: row.try_get(3)?,
            is_expired: row.try_get(4)?,
        })
    }
}

/// A serialized result that has not been written to its record yet.
#[derive(Debug)]
pub struct PendingResult {
    pub(crate) once: Arc<Once>,
    pub(crate) table: Arc<str>,
    pub(crate) answer: String,
}
