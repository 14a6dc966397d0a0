//! The operations on the fence table that each dialect implements.

use std::time::Duration;

use super::{Driver, SqlFuture};
use crate::transaction::fence_row::{Row, Stored};

/// The database-specific statements that create, read and delete fence rows. Advancing a row is
/// part of a transaction, so it is in [`Driver`].
///
/// Where a method takes `rows`, the slice is never empty, and all of its rows are in one table.
pub trait FenceTable: Driver {
    /// Creates the floor row of the lock store `ensemble`, which supplies the initial token of that
    /// store's new rows. Returns `false` if the row already exists.
    fn create_floor(
        connection: &mut Self::Connection,
        table: &str,
        floor: &str,
        ensemble: &[u8],
    ) -> impl SqlFuture<bool>;

    /// Fails if row security applies to `table`. This explains a write that has repeatedly matched no row.
    fn check_row_security(_connection: &mut Self::Connection, _table: &str) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Fails if row security has kept the store `ensemble` from adopting the row `key`, or all rows.
    fn check_adopted(
        _connection: &mut Self::Connection,
        _ensemble: &[u8],
        _key: Option<&str>,
    ) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Searches this database for the lock store with the id `ensemble`. Returns the qualified name
    /// of the `zklock_server` table that contains that id, or `None` if the connection can read no
    /// such table.
    fn find_ensemble(_connection: &mut Self::Connection, _ensemble: &[u8]) -> impl SqlFuture<Option<String>> {
        async { Ok(None) }
    }

    /// Returns whether the table named `server_table` still contains the lock store id `ensemble`.
    /// The name comes from `find_ensemble`.
    fn has_ensemble(
        _connection: &mut Self::Connection,
        _server_table: &str,
        _ensemble: &[u8],
    ) -> impl SqlFuture<bool> {
        async { Ok(true) }
    }

    /// Reads the fence row with this `key`.
    fn read_row(connection: &mut Self::Connection, table: &str, key: &str) -> impl SqlFuture<Option<Stored>>;

    /// Deletes the row if it is still marked as unused (`fence::unused`), and returns whether it did.
    fn delete_unused(_connection: &mut Self::Connection, _row: &Row) -> impl SqlFuture<bool> {
        async { Ok(false) }
    }

    /// Creates those of `rows` that do not exist yet, and returns whether it has created any. Each new row copies
    /// its token from the floor row, which all `rows` share. If the floor row is missing, no row is created. The
    /// same holds if the first row names a [`server_table`](Row::server_table) that no longer contains the lock
    /// store. A single row is inserted without a search, so the caller should have found it missing.
    ///
    /// With `is_sweep`, this must not wait for long if an open transaction has inserted a row.
    fn create_rows(connection: &mut Self::Connection, rows: &[&Row], is_sweep: bool) -> impl SqlFuture<bool>;

    /// Writes this call's fencing token to each of `rows`, in the given order, and returns for each
    /// row whether it accepted the token. `identity` is `None` if the call has joined its caller's
    /// transaction. A row is then skipped, and reported as `false`, if it may have been committed after that
    /// transaction took its snapshot. Otherwise the wait for a locked row obeys `Limits::row_wait`.
    fn advance_rows(
        connection: &mut Self::Connection,
        identity: Option<&Self::Identity>,
        rows: &[&Row],
    ) -> impl SqlFuture<Vec<bool>>;

    /// Saves the session's settings that the statements of a sweep or of an adoption change. With
    /// `is_sweep`, this also limits the wait for a locked row.
    fn save_settings(_connection: &mut Self::Connection, _is_sweep: bool) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Ends the transaction of a failed sweep, if any, and restores the saved settings.
    fn restore_settings(_connection: &mut Self::Connection) -> impl SqlFuture<()> {
        async { Ok(()) }
    }

    /// Returns the keys and tokens of the next rows behind the key `after` that match `old`. The last key may
    /// lack a token, and then only says where to continue; see `fence::next_page`.
    fn old_rows(
        connection: &mut Self::Connection,
        old: &Old<'_>,
        after: &str,
    ) -> impl SqlFuture<Vec<(String, Option<Vec<u8>>)>>;

    /// Raises the floor (the initial token of new rows) to `highest`. Then deletes the rows in
    /// `keys` that are still old, are not locked, and have a token of at most `highest`. Returns
    /// the number of deleted rows.
    ///
    /// All statements are sent in one message, so a paused client cannot keep rows locked. They wait
    /// at most briefly for the floor row, because calls on new paths would queue behind them.
    fn delete_rows(
        connection: &mut Self::Connection,
        old: &Old<'_>,
        keys: &[String],
        highest: &[u8],
    ) -> impl SqlFuture<u64>;

    /// Deletes the next batch of `zklock_path` rows whose paths have no fence row. Only MySQL has
    /// that table. Returns the last path of the batch if more rows may follow.
    fn delete_paths(_connection: &mut Self::Connection, _after: &str) -> impl SqlFuture<Option<String>> {
        async { Ok(None) }
    }

    /// Runs and commits `update`, which must use `$1`, `$2` and `$3` once each and in that order.
    /// It waits only for the rows that it changes. After an error, the connection must be closed.
    fn update_fence(
        connection: &mut Self::Connection,
        update: &'static str,
        values: [&[u8]; 3],
    ) -> impl SqlFuture<()>;

    /// Assigns fence rows of other lock stores to the store `ensemble`. With a `key`, only that row
    /// is assigned. After an error, the connection must be closed.
    ///
    /// This also raises the floor row of each previous store to the highest token among its adopted
    /// rows. That store's old tokens are then still rejected if the rows are ever moved back.
    fn adopt(
        connection: &mut Self::Connection,
        floor: &str,
        ensemble: &[u8],
        key: Option<&str>,
    ) -> impl SqlFuture<u64>;
}

/// A filter for the fence rows of one ensemble that have not been advanced for `age`.
#[derive(Debug)]
pub struct Old<'a> {
    pub(crate) table: &'a str,
    /// The key of the lock store's floor row. That row supplies the initial token of new rows and
    /// must never be deleted, so the filter excludes it.
    pub(crate) floor: String,
    pub(crate) ensemble: [u8; 16],
    pub(crate) age: Duration,
}
