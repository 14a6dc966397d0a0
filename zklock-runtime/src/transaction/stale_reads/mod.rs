//! Detects reads from a snapshot that is older than an inner lock.
//!
//! Only the fence row shows that another holder has committed since the snapshot. An exclusive lock therefore
//! advances its row for the sake of the next holder, and a shared lock reads the row.
//!
//! Unless both the transaction and the lock could be fenced, the row is written only before COMMIT, so that it cannot
//! block a `requires_new` call. On `InnoDB`, the row is also read only then. An earlier read could take the snapshot,
//! which would be outdated for the next inner lock.

mod commit;
mod evidence;
mod rows;
mod state;
mod verdict;

use std::sync::Arc;

#[cfg(feature = "mysql")]
pub(super) use self::evidence::{Dependency, Reads};
use self::rows::{Access, finish};
pub(super) use self::{
    evidence::{ReadCounters, SnapshotTime, Snapshots, Visibility},
    state::InnerLocks,
    verdict::stale_read_error,
};
use super::{Database, JoinStart, PoolStates, Running, failed, limits};
use crate::{boxed::outlined, error::Error, hold::Hold, store::Store};

/// Compares the snapshot of the transaction `outer` with the locks of inner calls.
pub(crate) struct Detector<'a, DB: Database> {
    pub(crate) outer: &'a Running<DB>,
    pub(crate) states: &'a PoolStates,
    pub(crate) store: &'a dyn Store,
}

impl<DB: Database> Detector<'_, DB> {
    /// Prepares to detect outdated reads by a body that is about to run under `hold`. The transaction keeps the
    /// same lock as `kept`.
    pub(crate) async fn before_body(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
        kept: &Arc<Hold>,
    ) -> Result<(), Error> {
        let is_fenced = self.is_fenced(hold);
        if is_fenced || hold.kind().is_shared() || DB::SNAPSHOT_TIME == SnapshotTime::FirstStatement {
            let access = if is_fenced { Access::Write } else { Access::ReadBeforeBody };
            self.remember(outlined(self.run_empty_call(connection, hold, access)).await?);
        }
        if is_fenced { Ok(()) } else { self.defer(connection, kept).await }
    }

    /// Starts the part of [`Self::before_body`] that precedes [`Self::defer`], for a shared lock. The call can
    /// then wait for open writers without its lock, before [`Self::finish_reader`].
    pub(crate) async fn start_reader<'c>(
        &self,
        connection: &'c mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<JoinStart<'c, DB>, Error> {
        self.start(connection, hold, Access::ReadBeforeBody).await
    }

    pub(crate) async fn finish_reader(&self, start: JoinStart<'_, DB>) -> Result<(), Error> {
        finish(start).await.map(|visibility| self.remember(visibility))
    }

    fn remember(&self, visibility: Visibility) {
        if let Visibility::Stale(since) = visibility {
            self.outer.inner_locks.stale_since.get_or_init(|| since);
        }
    }

    /// Leaves the fence rows of `hold` to [`Self::before_commit`].
    pub(crate) async fn defer(&self, connection: &mut DB::Connection, hold: &Arc<Hold>) -> Result<(), Error> {
        // Without a snapshot, a reader has nothing left to check, and no later holder needs to learn of it.
        if self.outer.may_read_stale_data()
            && (hold.kind().admits_one_holder() || !self.is_read_committed(connection, hold).await?)
        {
            self.note_reads(connection, hold).await?;
            self.outer.inner_locks.deferred.lock().locks.push(Arc::downgrade(hold));
        }
        Ok(())
    }

    /// Records whether the transaction has read since its last deferred lock. This runs for each new lock, because
    /// the server remembers only its last 100 statements.
    async fn note_reads(&self, connection: &mut DB::Connection, hold: &Arc<Hold>) -> Result<(), Error> {
        let since = self.outer.inner_locks.deferred.lock().since;
        let is_read_committed = self.is_read_committed(connection, hold).await?;
        let counted =
            while_held(hold, DB::count_reads(connection, &self.outer.identity, since, is_read_committed));
        if let Some((counters, reads)) = counted.await? {
            let mut deferred = self.outer.inner_locks.deferred.lock();
            deferred.since = Some(counters);
            let granted = deferred.locks.len();
            if reads.has_plain_read {
                deferred.before_last_read = granted;
            }
            deferred.dependencies.extend(reads.dependencies.into_iter().map(|name| (name, granted)));
        }
        Ok(())
    }

    /// Asks the server at most once in each transaction.
    async fn is_read_committed(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<bool, Error> {
        let InnerLocks { is_read_committed, stale_since, .. } = &self.outer.inner_locks;
        if let Some(known) = is_read_committed.get() {
            return Ok(*known);
        }
        let found = stale_since.get().is_none()
            && while_held(hold, outlined(DB::is_read_committed(connection))).await?;
        Ok(*is_read_committed.get_or_init(|| found))
    }

    /// Returns whether the rows of `hold` must be written, like those of a fenced call.
    fn is_fenced(&self, hold: &Hold) -> bool {
        DB::OVERWRITES_NEWER_ROWS && self.outer.row.is_some() && !hold.kind().is_shared()
    }
}

/// Awaits `statements`, unless the lock `hold` ends first.
async fn while_held<T>(
    hold: &Arc<Hold>,
    statements: impl Future<Output = sqlx::Result<T>>,
) -> Result<T, Error> {
    tokio::select! {
        biased;
        result = statements => result.map_err(|error| failed(hold, error)),
        reason = limits::over(hold) => Err(hold.error(reason)),
    }
}
