//! Reads the fence rows of a joined call that does not write them, such as a reader.
//!
//! The rows still show whether an earlier holder's transaction is open, and whether that holder has committed
//! since the snapshot of the joined transaction (G2, G4).

use std::{sync::Arc, time::Duration};

use uuid::Uuid;

use super::Joined;
use crate::{
    error::Error,
    transaction::{
        driver::{
            Database,
            snapshots::{SnapshotTime, Visibility},
        },
        fence_row::Row,
        own::running::Running,
    },
};

/// The fence rows that an unfenced call reads.
#[derive(Default)]
pub(super) struct UnfencedRows {
    rows: Vec<Row>,
    /// The rows that may exist, once the call has looked for them under its current grant.
    existing: Option<Vec<Row>>,
    /// Whether the rows are compared with the snapshot. Before a body on `InnoDB`, that could take the snapshot.
    compares: bool,
    /// Whether the first check for open writers uses a second connection.
    checks_beside: bool,
}

impl UnfencedRows {
    /// Selects the rows of the paths that were locked after the transaction `outer` began.
    pub(super) fn new<DB: Database>(
        joined: &Joined<'_, DB>,
        outer: &Running<DB>,
        table: &Arc<str>,
        is_before_commit: bool,
    ) -> Self {
        let parts = joined.hold.parts().iter().filter(|part| !outer.inner_locks.began_under(part));
        let rows: Vec<_> = parts.map(|part| Row::new(part, Uuid::nil(), table.clone())).collect();
        let compares = outer.may_read_stale_data()
            && (is_before_commit || DB::SNAPSHOT_TIME == SnapshotTime::FirstStatement);
        let has_rows = rows.iter().all(|row| joined.state.knows_row(row));
        let checks_beside = !rows.is_empty() && DB::must_check_beside(&outer.identity, has_rows);
        Self { rows, existing: None, compares, checks_beside }
    }

    /// Returns `false` if a transaction that has written one of the rows is still open after `limit`.
    pub(super) async fn await_writers<DB: Database>(
        &mut self,
        joined: &mut Joined<'_, DB>,
        limit: Duration,
    ) -> sqlx::Result<bool> {
        if let Some(pool) = joined.pool.as_ref()
            && self.existing.is_none()
            && self.checks_beside
            && DB::are_free_beside(
                &mut joined.connection,
                pool,
                &joined.state,
                &self.rows,
                joined.hold.remaining(),
            )
            .await?
        {
            self.existing = Some(self.rows.clone());
            return Ok(true);
        }

        let rows = self.existing.insert(self.find(joined).await?);
        DB::await_writers(&mut joined.connection, &Vec::from_iter(&*rows), limit).await
    }

    /// Records in `joined` whether its snapshot lacks the latest commit to one of the rows.
    pub(super) async fn compare_snapshot<DB: Database>(
        &mut self,
        joined: &mut Joined<'_, DB>,
    ) -> Result<(), Error> {
        if !self.compares {
            return self.await_writers_unless_done(joined).await;
        }

        let rows = match self.existing.take() {
            Some(rows) => rows,
            None => self.find(joined).await.map_err(|error| joined.to_error(error))?,
        };

        match DB::compare_snapshot(&mut joined.connection, &Vec::from_iter(&rows)).await {
            Ok(Visibility::Current) => {}
            Ok(Visibility::Stale(reads)) => joined.start_watching(reads).await?,
            Err(error) if DB::is_forbidden(&error) => joined.return_to_savepoint().await?,
            Err(error) => return Err(joined.to_error(error)),
        }
        Ok(())
    }

    /// Makes a shared lock wait for open writers, unless `await_writers` has already done so.
    async fn await_writers_unless_done<DB: Database>(
        &mut self,
        joined: &mut Joined<'_, DB>,
    ) -> Result<(), Error> {
        if DB::ONE_WRITER
            || self.rows.is_empty()
            || self.existing.is_some()
            || !joined.hold.kind().is_shared()
        {
            return Ok(());
        }

        loop {
            match self.await_writers(joined, Duration::from_mins(1)).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if DB::is_forbidden(&error) => return joined.return_to_savepoint().await,
                Err(error) => return Err(joined.to_error(error)),
            }
        }
    }

    async fn find<DB: Database>(&self, joined: &mut Joined<'_, DB>) -> sqlx::Result<Vec<Row>> {
        let rows = self.rows.clone();
        let Some(pool) = &joined.pool else { return Ok(rows) };
        if rows.iter().all(|row| joined.state.knows_row(row)) {
            return Ok(rows);
        }

        DB::without_gaps(&mut joined.connection, pool, rows, joined.hold.remaining()).await
    }
}
