//! Reads and writes the fence rows of inner locks, through the steps of a joined call.

use std::sync::{Arc, atomic::Ordering};

use uuid::Uuid;

use super::{Detector, run_while_held, verdict::CheckError};
use crate::{
    boxed::outlined,
    error::{Error, code::is_outage},
    hold::Hold,
    observe::log,
    transaction::{
        driver::{Database, snapshots::Visibility},
        fence::list::ROWS_PER_MESSAGE,
        fence_row::Row,
        joined::{JoinStart, OuterOwner, conflict::AfterConflict, create_ahead},
        pool::{state::PoolState, test_transaction::OuterConnection},
        spec::TxSpec,
    },
};

impl<DB: Database> Detector<'_, DB> {
    /// Returns whether the snapshot is older than `hold`, whether or not its rows can be written.
    pub(super) async fn record_or_read(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Visibility, CheckError> {
        match self.record_holder(connection, hold).await? {
            Some(visibility) => Ok(visibility),
            None => Ok(outlined(self.run_empty_call(connection, hold, Access::ReadBeforeCommit)).await?),
        }
    }

    /// Advances the fence rows of `hold` if that lock is exclusive. Returns `None` if the rows cannot be written,
    /// which must not fail a call that has not asked for a fence.
    pub(super) async fn record_holder(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Option<Visibility>, CheckError> {
        let outer = self.outer;
        let state = self.states.of(self.outer.pool());
        if !self.may_record(hold, &state) {
            return Ok(None);
        }

        let error = match self.write_later_rows(connection, hold).await {
            Ok(visibility) => {
                drop(state.sweep_if_due(outer.pool(), self.store));
                return Ok(Some(visibility));
            }
            Err(CheckError::OpenWriter) => return Err(CheckError::OpenWriter),
            Err(CheckError::Other(error)) => error,
        };

        let is_caused_by = |test: fn(&sqlx::Error) -> bool| matches!(&error, Error::Database { source, .. } if source.inner().downcast_ref().is_some_and(test));
        if matches!(error, Error::Config { .. }) || is_caused_by(DB::is_forbidden) {
            state.is_fence_forbidden.store(true, Ordering::Relaxed);
            log!(warn: path = %hold.path(), %error, "this process cannot write to `zklock_fence`, so an inner \
                lock may read from an outdated snapshot without an error; run the outer transaction at READ \
                COMMITTED, or give the process access to that table and restart it");
            return Ok(None);
        }

        if matches!(error, Error::ForeignFence { .. })
            && !state.has_reported_foreign_row.swap(true, Ordering::Relaxed)
        {
            log!(warn: path = %hold.path(), "the fence row of an inner lock belongs to another lock store, so \
                the lock's holders may read from outdated snapshots without an error; if the locks have moved \
                to this store, run `zklock adopt`");
        }

        let is_refused = matches!(error, Error::Fenced { .. } | Error::ForeignFence { .. });
        if is_refused || is_caused_by(DB::is_conflict) || is_caused_by(is_outage) {
            Ok(None)
        } else {
            Err(error.into())
        }
    }

    fn may_record(&self, hold: &Arc<Hold>, state: &PoolState) -> bool {
        let raised = self.outer.inner_locks.raised_semaphores.get();
        hold.kind().admits_one_holder()
            && !raised.is_some_and(|raised| hold.parts().iter().all(|part| raised.contains(&part.root_id())))
            && !DB::is_read_only(&self.outer.identity)
            && !state.is_fence_forbidden.load(Ordering::Relaxed)
            // While a service moves to a new store, it locks each path in both. A row with the id of the new
            // store would shut out the instances that know only the old one. A list with any other path
            // still needs its rows.
            && !hold.parts().iter().all(|part| self.outer.inner_locks.began_under_another_store(part))
    }

    /// Creates the missing rows of all `holds` before the transaction locks the first one. When `InnoDB` splits
    /// a page, it can turn a row lock into a gap lock, for which the inserts of the other rows would wait.
    pub(super) async fn create_rows(
        &self,
        connection: &mut DB::Connection,
        holds: &[&Arc<Hold>],
    ) -> Result<(), Error> {
        if !DB::LOCKS_GAPS {
            return Ok(());
        }

        let pool = self.outer.pool();
        let state = self.states.of(self.outer.pool());
        // Each batch has its own time limit on the second connection.
        for (first, rows) in self.batches(holds, &state) {
            run_while_held(first, create_ahead(connection, pool, &state, rows, first.remaining())).await?;
        }
        Ok(())
    }

    /// At READ COMMITTED, records all `holds` with one statement for each batch. Returns `false` if a row is
    /// missing, locked or refuses its token, so that each lock needs [`Self::record_holder`].
    pub(super) async fn record_all(
        &self,
        connection: &mut DB::Connection,
        holds: &[&Arc<Hold>],
    ) -> Result<bool, Error> {
        let Some(first) = holds.first() else { return Ok(true) };
        if !self.is_read_committed(connection, first).await? {
            return Ok(false);
        }

        let pool = self.outer.pool();
        let state = self.states.of(self.outer.pool());
        for (first, rows) in self.batches(holds, &state) {
            if !run_while_held(first, DB::advance_free_rows(connection, &rows)).await? {
                return Ok(false);
            }
            drop(state.sweep_if_due(pool, self.store));
        }
        Ok(true)
    }

    /// Returns the rows to write for `holds`, in batches of one lock store, each with the lock of its first row.
    fn batches<'h>(&self, holds: &[&'h Arc<Hold>], state: &PoolState) -> Vec<(&'h Arc<Hold>, Vec<Row>)> {
        let recorded = holds.iter().filter(|hold| self.may_record(hold, state));
        let mut parts: Vec<_> = recorded.flat_map(|hold| hold.parts()).collect();
        parts.retain(|part| !self.outer.inner_locks.began_under(part));
        let store = |part: &Hold| part.token().ensemble().to_bytes();
        parts.sort_by_key(|part| (store(part), part.path()));
        parts.dedup_by_key(|part| (store(part), part.path()));

        let writer = Uuid::new_v4();
        let table = state.tables.names().fence;
        let row = |part: &&Arc<Hold>| Row {
            server_table: state.lock_tables.server_table(store(part)),
            ..Row::new(part, writer, table.clone())
        };

        let stores = parts.chunk_by(|one, next| store(one) == store(next));
        let batches = stores.flat_map(|parts| parts.chunks(ROWS_PER_MESSAGE));
        batches.map(|parts| (parts[0], parts.iter().map(row).collect())).collect()
    }

    /// Advances the rows of the paths of `hold` that were locked after the transaction began.
    async fn write_later_rows(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Visibility, CheckError> {
        let mut holds: Vec<_> =
            hold.parts().iter().filter(|part| !self.outer.inner_locks.began_under(part)).collect();
        if holds.len() == hold.parts().len() {
            holds = vec![hold];
        }
        let mut visibility = Visibility::Current;
        for hold in holds {
            if let stale @ Visibility::Stale(_) = outlined(self.write_if_free(connection, hold)).await? {
                visibility = stale;
            }
        }
        Ok(visibility)
    }

    /// Advances the rows of `hold`, unless one of them is still locked after a brief wait.
    async fn write_if_free(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Visibility, CheckError> {
        let mut start = self.start(connection, hold, Access::Write).await?;
        match start.are_rows_free_soon().await {
            Ok(true) => Ok(finish(start).await?),
            Ok(false) => {
                start.roll_back().await;
                Err(CheckError::OpenWriter)
            }
            Err(error) => Err(start.give_up(error).await.into()),
        }
    }

    /// Takes the steps of a joined call with an empty body.
    pub(super) async fn run_empty_call(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
        access: Access,
    ) -> Result<Visibility, Error> {
        finish(self.start(connection, hold, access).await?).await
    }

    pub(super) async fn start<'c>(
        &self,
        connection: &'c mut DB::Connection,
        hold: &Arc<Hold>,
        access: Access,
    ) -> Result<JoinStart<'c, DB>, Error> {
        let unfenced = matches!(access, Access::ReadBeforeBody | Access::ReadBeforeCommit);
        let spec = TxSpec { isolation: None, unfenced, requires_new: false };
        let connection = OuterConnection::Given(connection);
        let owner = OuterOwner::Ours(self.outer.pool().clone());

        let mut start =
            JoinStart::<DB>::new(connection, hold, spec, self.states, owner, None, AfterConflict::End)
                .await?;
        start.report_settings_to(self.outer);
        if unfenced {
            start.read_rows(self.outer, access == Access::ReadBeforeCommit);
        }
        Ok(start)
    }
}

pub(super) async fn finish<DB: Database>(start: JoinStart<'_, DB>) -> Result<Visibility, Error> {
    let mut joined = start.finish().await?;
    let visibility = joined.stale_since.take().map_or(Visibility::Current, Visibility::Stale);
    joined.commit().await.map(|()| visibility)
}

/// What [`Detector::run_empty_call`] does with the fence rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Write,
    ReadBeforeBody,
    ReadBeforeCommit,
}
