//! Reads the fence rows of a joined call that does not write them before its body, such as a reader.
//!
//! The rows still show whether an earlier holder's transaction is open, and whether that holder has committed
//! since the snapshot of the joined transaction (G2, G4).

use std::{sync::Arc, time::Duration};

use super::{Joined, to_error};
use crate::{
    error::Error,
    transaction::{
        driver::{
            Database,
            row_locks::{Visibility, Waiter, Writers},
        },
        errors::{no_fence_access, outdated_snapshot},
        fence_row::Row,
        own::{inner_locks::LastWriter, running::Running},
    },
};

/// The fence rows that an unfenced call reads.
pub(super) struct UnfencedRows<DB: Database> {
    /// The transaction that the call joins.
    outer: Arc<Running<DB>>,
    /// The rows that may exist, once the call has waited for their writers.
    existing: Option<Vec<Row>>,
}

impl<DB: Database> UnfencedRows<DB> {
    pub(super) fn new(outer: Arc<Running<DB>>) -> Self {
        Self { outer, existing: None }
    }

    /// Returns `false` if a transaction that has written one of the rows is still open after `limit`.
    pub(super) async fn await_writers(
        &mut self,
        joined: &mut Joined<'_, DB>,
        limit: Duration,
    ) -> Result<bool, Error> {
        let parts = self.outer.inner_locks.select_unchecked(&joined.hold);
        if parts.is_empty() {
            return Ok(true);
        }

        let rows = parts.iter().map(|part| joined.row(part)).collect();
        let Joined { connection, state, hold, .. } = joined;
        let is_first_check = self.existing.as_ref().is_none_or(Vec::is_empty);
        let identity = &self.outer.identity;
        let pool = self.outer.pool();
        let failed = |error| to_error::<DB>(hold, error);

        let rows =
            DB::rows_to_check(connection, identity, pool, state, rows, hold.remaining(), is_first_check);
        let existing = self.existing.insert(rows.await.map_err(failed)?);

        let rows: Vec<_> = existing.iter().collect();
        match DB::await_writers(connection, &rows, limit, Waiter::Reader).await.map_err(failed)? {
            Writers::Ended => Ok(true),
            Writers::Open => Ok(false),
            Writers::Hidden => Err(no_fence_access(hold)),
        }
    }

    /// Fails if the snapshot lacks the latest commit to one of the rows. Otherwise records that the lock has passed
    /// its check. The call must have waited for the writers under its current grant.
    pub(super) async fn finish(&self, joined: &mut Joined<'_, DB>) -> Result<(), Error> {
        let inner_locks = &self.outer.inner_locks;
        let has_snapshot = DB::facts(&self.outer.identity).has_snapshot;

        if let Some(rows) = self.existing.as_ref().filter(|_| has_snapshot) {
            let visibility = DB::compare_snapshot(&mut joined.connection, &Vec::from_iter(rows)).await;
            if visibility.map_err(|error| joined.to_error(error))? == Visibility::Outdated {
                return Err(outdated_snapshot(&joined.hold));
            }
        }

        for part in inner_locks.select_unchecked(&joined.hold) {
            let last_writer = if has_snapshot || !part.granted_kind().admits_one_holder() {
                None
            } else {
                Some(LastWriter::of(joined.read_row(&joined.row(&part)).await?))
            };
            inner_locks.note_checked(&part, last_writer);
        }
        Ok(())
    }
}
