use std::time::Duration;

use super::{Row, Stored};
use crate::transaction::database::Driver;

/// How each database creates, reads and deletes fence rows. Raising one is a part of the transaction: see [`Driver`].
pub trait FenceTable: Driver {
    /// Creates the fence table where it is missing.
    fn create_table(
        connection: &mut Self::Connection,
        table: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Creates the floor of an ensemble where it is missing. False when it is there.
    fn create_floor(
        connection: &mut Self::Connection,
        table: &str,
        floor: &str,
        ensemble: &[u8],
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Creates the row at its ensemble's floor. False when nothing was created, because it or no floor is there.
    fn create_row(
        connection: &mut Self::Connection,
        row: &Row,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// What the row of `key` holds.
    fn look(
        connection: &mut Self::Connection,
        table: &str,
        key: &str,
    ) -> impl Future<Output = sqlx::Result<Option<Stored>>> + Send;

    /// Key and token of the next batch of old rows after the key `after`, in the order of keys.
    fn old_rows(
        connection: &mut Self::Connection,
        old: &Old<'_>,
        after: &str,
    ) -> impl Future<Output = sqlx::Result<Vec<(String, Vec<u8>)>>> + Send;

    /// Lifts the floor to `highest`, then deletes those of `keys` that are still old, not above `highest`, and not in use. Returns
    /// how many. It is one message, so a client that is paused keeps no row locked.
    fn delete_rows(
        connection: &mut Self::Connection,
        old: &Old<'_>,
        keys: &[String],
        highest: &[u8],
    ) -> impl Future<Output = sqlx::Result<u64>> + Send;

    /// Deletes the next batch of rows of `zklock_path`, where there is such a table, whose paths have no fence row. Returns the
    /// last path, if more may follow.
    fn delete_paths(
        connection: &mut Self::Connection,
        after: &str,
    ) -> impl Future<Output = sqlx::Result<Option<String>>> + Send {
        let _ = (connection, after);
        async { Ok(None) }
    }

    /// Runs and commits an UPDATE that names `$1`, `$2` and `$3` once each, in this order. It waits only for rows that it
    /// changes. When it fails, the connection is to be closed.
    fn update_fence(
        connection: &mut Self::Connection,
        update: &'static str,
        values: [&[u8]; 3],
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Gives the rows of other ensembles to this one, or only that of `key`, and lifts the floors of those others over
    /// them: should they ever be given back, no token from before passes. When it fails, the connection is to be closed.
    fn adopt(
        connection: &mut Self::Connection,
        floor: &str,
        ensemble: &[u8],
        key: Option<&str>,
    ) -> impl Future<Output = sqlx::Result<u64>> + Send;
}

/// Selects the rows of an ensemble that were not raised for some time.
#[derive(Debug)]
pub struct Old<'a> {
    pub(crate) table: &'a str,
    /// The key of the ensemble's floor, which is never selected.
    pub(crate) floor: String,
    pub(crate) ensemble: [u8; 16],
    pub(crate) age: Duration,
}
