//! The operations on the fence table that each dialect implements.

use std::time::Duration;

use super::{Row, Stored};
use crate::transaction::database::Driver;

/// The database-specific statements that create, read and delete fence rows. Advancing a row is
/// part of a transaction, so it is in [`Driver`].
pub trait FenceTable: Driver {
    /// Creates the fence table if it does not exist.
    fn create_table(
        connection: &mut Self::Connection,
        table: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Creates the floor row of an ensemble. Returns `false` if it already exists.
    fn create_floor(
        connection: &mut Self::Connection,
        table: &str,
        floor: &str,
        ensemble: &[u8],
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Creates the fence row with the token of its ensemble's floor. Returns `false` if the row
    /// already exists or the floor is missing, or if `row.is_local` is set and the database no longer
    /// has the row's ensemble.
    fn create_row(
        connection: &mut Self::Connection,
        row: &Row,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Returns whether this database stores the locks of `ensemble`. Fails if it has no lock tables.
    fn has_ensemble(
        connection: &mut Self::Connection,
        ensemble: &[u8],
    ) -> impl Future<Output = sqlx::Result<bool>> + Send {
        let _ = (connection, ensemble);
        async { Ok(true) }
    }

    /// Reads the fence row with this `key`.
    fn read_row(
        connection: &mut Self::Connection,
        table: &str,
        key: &str,
    ) -> impl Future<Output = sqlx::Result<Option<Stored>>> + Send;

    /// Returns the keys and tokens of the next batch of old rows, in key order, starting after the
    /// key `after`.
    fn old_rows(
        connection: &mut Self::Connection,
        old: &Old<'_>,
        after: &str,
    ) -> impl Future<Output = sqlx::Result<Vec<(String, Vec<u8>)>>> + Send;

    /// Lifts the floor to `highest`, and then deletes the rows in `keys` that are still old, are
    /// not locked, and have a token of at most `highest`. Returns the number of deleted rows.
    ///
    /// All statements are sent in one message, so a paused client cannot keep rows locked.
    fn delete_rows(
        connection: &mut Self::Connection,
        old: &Old<'_>,
        keys: &[String],
        highest: &[u8],
    ) -> impl Future<Output = sqlx::Result<u64>> + Send;

    /// Deletes the next batch of `zklock_path` rows whose paths have no fence row. Only MySQL has
    /// that table. Returns the last path of the batch if more rows may follow.
    fn delete_paths(
        connection: &mut Self::Connection,
        after: &str,
    ) -> impl Future<Output = sqlx::Result<Option<String>>> + Send {
        let _ = (connection, after);
        async { Ok(None) }
    }

    /// Runs and commits `update`, which must use `$1`, `$2` and `$3` once each and in that order.
    /// It waits only for the rows that it changes. After an error, the connection must be closed.
    fn update_fence(
        connection: &mut Self::Connection,
        update: &'static str,
        values: [&[u8]; 3],
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Assigns the rows of other ensembles to `ensemble`: all rows, or only the row of `key`. After
    /// an error, the connection must be closed.
    ///
    /// It also lifts each old ensemble's floor to its highest adopted token, so that old tokens are
    /// still rejected if the rows are ever moved back.
    fn adopt(
        connection: &mut Self::Connection,
        floor: &str,
        ensemble: &[u8],
        key: Option<&str>,
    ) -> impl Future<Output = sqlx::Result<u64>> + Send;
}

/// A filter for the fence rows of one ensemble that have not been advanced for `age`.
#[derive(Debug)]
pub struct Old<'a> {
    pub(crate) table: &'a str,
    /// The key of the ensemble's floor row, which the filter always excludes.
    pub(crate) floor: String,
    pub(crate) ensemble: [u8; 16],
    pub(crate) age: Duration,
}
