//! Aborts a transaction, or looks up its outcome, from a separate connection.

use std::time::Duration;

use sqlx::{ConnectOptions, Connection, Sqlite, raw_sql};

use super::Identity;
use crate::{
    boxed::outlined,
    transaction::{
        driver::{Abort, CommitOutcome, Options, fence_table::FenceTable, replicas::Replicas},
        fence_row::Row,
    },
};

/// How long the separate connection waits for SQLite's write lock.
const WAIT: Duration = Duration::from_secs(5);

impl Replicas for Sqlite {}

impl Abort for Sqlite {
    async fn stop(options: &Options<Self>, _: &Identity, _: Option<&Row>) -> sqlx::Result<bool> {
        // This connection cannot roll the transaction back, so wait until the interrupted call has done so.
        // SQLite has one writer at a time, so getting the write lock proves that the transaction has ended.
        let mut connection = outlined(options.clone().busy_timeout(WAIT).connect()).await?;
        raw_sql("BEGIN IMMEDIATE; ROLLBACK").execute(&mut connection).await?;
        let _ = connection.close().await;
        Ok(true)
    }

    /// Looks up the outcome of a transaction. The proof is the fence row, read with the write lock held.
    async fn resolve(
        options: &Options<Self>,
        _: &Identity,
        row: &Row,
    ) -> sqlx::Result<Option<CommitOutcome>> {
        let mut connection = outlined(options.clone().busy_timeout(WAIT).connect()).await?;
        raw_sql("BEGIN IMMEDIATE").execute(&mut connection).await?;
        let mut stored = Self::read_row(&mut connection, &row.table, &row.key).await?;
        if stored.is_none() {
            // Either the transaction inserted the row and was rolled back, or it committed and the
            // cleanup of old rows has deleted the row since. The floor row tells these cases apart,
            // because the cleanup raises that row's token to the tokens that it deletes.
            stored = Self::read_row(&mut connection, &row.table, &row.floor).await?;
        }
        let _ = connection.close().await;
        // Getting the write lock proves that the transaction has ended, even if its fence row is missing.
        Ok(Some(stored.map_or(CommitOutcome::Unknown, |stored| row.commit_outcome(&stored))))
    }
}
