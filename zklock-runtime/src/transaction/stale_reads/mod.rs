//! Detects reads from a snapshot that is older than an inner lock.
//!
//! Two facts make a read stale. The lock's fence row shows that another holder has committed since the snapshot,
//! and the server's counters show that the transaction has read since the grant. zklock does not know which
//! tables a lock guards, so the check errs in both directions, and READ COMMITTED is the real cure.
//!
//! # What is checked, and when
//!
//! | database and level | inner lock | row compared | row written | reads counted until |
//! |---|---|---|---|---|
//! | `InnoDB`, any level | fenced joined call | before its body | before its body | its body ends |
//! | | `until_commit = tx` | at the grant | at the grant | not counted; an old snapshot fails at once |
//! | | exclusive, in a fenced call | before its body | before its body | COMMIT |
//! | `InnoDB`, above READ COMMITTED | exclusive and unfenced | before COMMIT | before COMMIT | COMMIT |
//! | | shared | before COMMIT, after a read | never | COMMIT |
//! | `InnoDB`, READ COMMITTED | exclusive and unfenced | only for an open writer | before COMMIT, in bulk | COMMIT |
//! | | shared | never | never | not counted |
//! | PostgreSQL, any level | fenced joined call, `until_commit = tx` | by the server | before its body | not counted |
//! | PostgreSQL, REPEATABLE READ | any other exclusive lock | before its body | before COMMIT | COMMIT, or the end of a joined body |
//! | | shared | before its body | never | the same |
//! | PostgreSQL at other levels, SQLite | any other lock | never | never | not counted |
//!
//! - A semaphore with one permit counts as exclusive and unfenced.
//! - If the connection is hidden inside an argument, the detector first reaches it before COMMIT. It compares and
//!   writes the row then, and an outdated snapshot always fails. On PostgreSQL, it skips a guessed connection.
//! - An unfenced lock writes its row only for the sake of the next holder, which may run at another level. It does so
//!   just before COMMIT, so that the row cannot block a `requires_new` call.
//! - Shared locks also wait for open writers at every level. That is the job of `joined::unfenced`.
//!
//! # The parts
//!
//! [`Detector`] is the entry point. This file has its steps before an inner body, and `commit` those before COMMIT.
//! `rows` reads and writes the fence rows, `state` is what a transaction remembers, and `verdict` builds the errors.
//! A fenced joined call gets a [`Visibility`] from its own fence row, and needs only `verdict`. The SQL is in each
//! dialect's `snapshot.rs`, behind the trait of `driver::snapshots`.

mod commit;
mod rows;
mod state;
mod verdict;

use std::sync::Arc;

use self::rows::{Access, finish};
pub(super) use self::{state::InnerLocks, verdict::stale_read_error};
use super::{
    driver::{
        Database,
        snapshots::{SnapshotTime, Visibility},
    },
    errors::failed,
    joined::{JoinStart, recovery},
    limits,
    own::running::Running,
    pool::state::PoolStates,
};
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
        let visibility = finish(start).await?;
        self.remember(visibility);
        Ok(())
    }

    fn remember(&self, visibility: Visibility) {
        if let Visibility::Stale(since) = visibility {
            self.outer.inner_locks.stale_since.get_or_init(|| since);
        }
    }

    /// Leaves the fence rows of `hold` to [`Self::before_commit`].
    pub(crate) async fn defer(&self, connection: &mut DB::Connection, hold: &Arc<Hold>) -> Result<(), Error> {
        if !self.outer.may_read_stale_data() {
            return Ok(());
        }
        match self.add_deferred_lock(connection, hold).await {
            Ok(()) => Ok(()),
            Err(error) => Err(outlined(recovery::explain_failed_start::<DB>(connection, error)).await),
        }
    }

    async fn add_deferred_lock(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<(), Error> {
        // Without a snapshot, a reader has nothing left to check, and no later holder needs to learn of it. Its
        // statements still use up the server's history for the earlier locks.
        let is_deferred =
            hold.kind().admits_one_holder() || !self.is_read_committed(connection, hold).await?;
        if is_deferred || self.outer.inner_locks.has_pending_checks() {
            self.note_reads(connection, hold).await?;
        }
        if is_deferred {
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
            run_while_held(hold, DB::count_reads(connection, &self.outer.identity, since, is_read_committed));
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
            && run_while_held(hold, outlined(DB::is_read_committed(connection))).await?;
        Ok(*is_read_committed.get_or_init(|| found))
    }

    /// Returns whether the rows of `hold` must be written, like those of a fenced call.
    pub(crate) fn is_fenced(&self, hold: &Hold) -> bool {
        DB::OVERWRITES_NEWER_ROWS && self.outer.row.is_some() && !hold.kind().is_shared()
    }
}

/// Awaits `statements` unless the lock `hold` ends first, and wraps their error.
async fn run_while_held<T>(
    hold: &Arc<Hold>,
    statements: impl Future<Output = sqlx::Result<T>>,
) -> Result<T, Error> {
    limits::while_held(hold, statements).await?.map_err(|error| failed(hold, error))
}
