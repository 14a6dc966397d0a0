//! Ends a joined call, by releasing its savepoint or rolling back to it.
//!
//! Any of these statements can fail or stay without a reply. The caller's transaction must then either be usable,
//! or fail at its next statement, so that its COMMIT cannot report a false success (G12).

use std::time::Duration;

use sqlx::Connection as _;
use sqlx_core::transaction::TransactionManager;
use tokio::time::timeout;

use super::{
    Joined,
    conflict::{self, Evidence},
};
use crate::{
    boxed::boxed,
    error::{
        Error,
        code::{is_interruption, my},
    },
    transaction::{
        driver::{Conflict, Database, EarlyEnd, drain, unwind},
        errors::{IgnoredFailure, ended, interrupted},
        limits,
        own::savepoint::{SavepointState, probe_nested, probe_savepoint, undo_to, undone},
        stale_reads::stale_read_error,
    },
};

impl<DB: Database> Joined<'_, DB> {
    /// Releases the savepoint. The work takes effect only if the outer transaction commits.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        let hold = self.hold.clone();
        // Check that the lock is held, but do not mark it as committing. Releasing a savepoint
        // commits nothing, so the lock must still be able to time out or be lost until the outer
        // transaction commits.
        if let Err(reason) = hold.check() {
            return Err(hold.error(reason).with_rolled_back(self.undo().await));
        }
        if let Some(error) = self.stale_read_error().await {
            let (is_undone, error) = boxed(self.undo_after(error)).await;
            return Err(if is_undone { error } else { error.with_possible_commits() });
        }

        let released = tokio::select! {
            biased;
            released = self.release() => released,
            // The lock was lost or timed out. No rollback is needed here, because dropping `self`
            // queues one.
            reason = limits::over(&hold) => {
                self.kill_if_stuck().await;
                return Err(hold.error(reason));
            }
        };
        match released {
            Ok(cleanup) => cleanup.map_err(|error| interrupted(&hold, error)),
            Err(IgnoredFailure::Error(error)) if my::is_conflict_in(&error) => {
                Err(boxed(self.undo_after(ended(&hold, error))).await.1)
            }
            Err(error) => Err(self.explain_failed_release(error).await),
        }
    }

    /// Rolls back to the savepoint if that still exists, and returns the error for the caller.
    async fn explain_failed_release(&mut self, error: IgnoredFailure) -> Error {
        let hold = self.hold.clone();
        let failed = match &error {
            IgnoredFailure::Error(error) => Some(error),
            IgnoredFailure::Depth => None,
        };
        let is_interrupted = failed.is_some_and(is_interruption);

        let savepoint = self.savepoint();
        let state = tokio::select! {
            biased;
            state = probe_savepoint::<DB>(&mut self.connection, &savepoint, failed) => state,
            _ = limits::over(&hold) => {
                self.kill_if_stuck().await;
                SavepointState::Unknown
            }
        };

        match (state, error) {
            (SavepointState::Intact, error) => undone::<DB>(&mut self.connection, &hold, error).await,
            (SavepointState::Gone, IgnoredFailure::Error(error)) if !is_interrupted => ended(&hold, error),
            (_, IgnoredFailure::Error(error)) => interrupted(&hold, error),
            (_, error @ IgnoredFailure::Depth) => ended(&hold, error),
        }
    }

    /// Returns an error if the body read from a snapshot that is older than its lock.
    pub(crate) async fn stale_read_error(&mut self) -> Option<Error> {
        let since = self.stale_since.take()?;
        stale_read_error::<DB>(&mut self.connection, &self.hold, since).await
    }

    /// Rolls back to the savepoint, and returns whether all work since then is known to be undone.
    /// A statement that is still running is not cancelled, because the connection belongs to the
    /// caller.
    pub(crate) async fn undo(&mut self) -> bool {
        self.roll_back(self.patience.for_pending_reply()).await.0
    }

    /// Does the same as [`undo`](Self::undo) after an `error` of zklock, and also returns the error for the caller.
    /// If a conflict has answered one of zklock's own statements, that error tells the caller to begin again.
    pub(crate) async fn undo_after(&mut self, error: Error) -> (bool, Error) {
        if !my::is_conflict_in(&error) {
            return (self.undo().await, error);
        }
        let evidence = Evidence::OnlyTransactionalTables;

        // After a failed nested BEGIN, sqlx queues a rollback to this call's savepoint, whose error would hide the
        // conflict. The body has not run in that case, so it cannot have written anything since.
        if let Error::Database { .. } = error {
            let replace = async {
                drain::<DB>(&mut self.connection).await?;
                let conflict = evidence.confirm::<DB>(&mut self.connection, Conflict::Deadlock).await;
                DB::replace_transaction(&mut self.connection, conflict, None).await
            };
            let _ = timeout(limits::RESTORE_TIMEOUT, replace).await;
        }

        let (is_undone, early_end) = self.undo_and_explain(evidence).await;
        let is_confirmed = match early_end {
            Some(EarlyEnd::Conflict(conflict)) => conflict.is_confirmed(),
            // An unfenced call joins only transactions of zklock, whose own rollback looks for an earlier commit.
            Some(EarlyEnd::UnprovenConflict) => self.fence_table.is_none(),
            Some(EarlyEnd::Committed | EarlyEnd::RolledBack | EarlyEnd::Unexplained) | None => false,
        };

        match error {
            Error::Database { path, source }
            | Error::NotCommitted { path, source, .. }
            | Error::TransactionEnded { path, source }
                if is_confirmed =>
            {
                (true, Error::TransactionEnded { path, source: source.into_conflict() })
            }
            error => {
                // The caller's next statement must fail. With an open savepoint, the rollback in `Drop` fails it.
                if !self.open {
                    let fail = DB::fail_next_statement(&mut self.connection, false);
                    let _ = timeout(limits::RESTORE_TIMEOUT, fail).await;
                }
                (is_undone, error)
            }
        }
    }

    /// Does the same as [`undo`](Self::undo) after an error that may be a conflict, and also reports whether the
    /// outer transaction had already ended.
    pub(crate) async fn undo_after_error(&mut self) -> (bool, Option<EarlyEnd>) {
        self.undo_and_explain(Evidence::NoWarning).await
    }

    async fn undo_and_explain(&mut self, evidence: Evidence) -> (bool, Option<EarlyEnd>) {
        let limit = self.patience.for_pending_undo::<DB>(&self.hold);
        let (is_undone, state) = self.roll_back(limit).await;
        if state != SavepointState::Gone {
            return (is_undone, None);
        }

        let savepoint = self.savepoint();
        let replace = Box::pin(conflict::replace_lost_transaction::<DB>(
            &mut self.connection,
            &savepoint,
            &self.hold,
            self.fence_table.clone(),
            self.after_conflict,
            evidence,
        ));
        let Ok(early_end) = timeout(limits::RESTORE_TIMEOUT, replace).await else {
            self.kill_if_stuck().await;
            return (false, Some(EarlyEnd::Unexplained));
        };
        (false, Some(early_end.unwrap_or(EarlyEnd::Unexplained)))
    }

    /// Rolls back to the savepoint, unless an earlier statement is still running after `pending_limit`.
    async fn roll_back(&mut self, pending_limit: Duration) -> (bool, SavepointState) {
        let mut state = SavepointState::Unknown;
        let mut is_undone = false;
        if !self.read_replies(pending_limit).await {
            return (is_undone, state);
        }

        let savepoint = self.savepoint();
        let hold = self.hold.clone();
        let patience = self.patience;
        let undo = async {
            let levels = self.levels().await?.min(1);
            // `unwind` rolls back nested transactions that the user's function left open. If it
            // cannot, the result is `false`, and `Drop` rolls them back later.
            if unwind::<DB>(&mut self.connection, self.outer_depth + 1) {
                (state, is_undone) = undo_to::<DB>(&mut self.connection, &savepoint).await?;
            } else {
                state = probe_nested::<DB>(&mut self.connection).await;
            }

            if is_undone && self.stale_since.take().is_some() {
                DB::stop_watching(&mut self.connection).await?;
            }
            if is_undone && levels == 1 {
                DB::pop_savepoint(&mut self.connection, &savepoint).await?;
            }
            Ok::<_, sqlx::Error>(())
        };

        // Once `is_undone` is set, a later error or timeout does not change the result.
        let undo = limits::until_after(&hold, limits::RESTORE_TIMEOUT, boxed(undo));
        if !matches!(timeout(patience.for_undo::<DB>(), undo).await, Ok(Some(_))) {
            self.kill_if_stuck().await;
        }
        (is_undone, state)
    }

    /// Returns whether the pending replies have ended within `limit`, and kills a connection that is stuck.
    async fn read_replies(&mut self, limit: Duration) -> bool {
        let mut replies = boxed(drain::<DB>(&mut self.connection));
        let have_ended = limits::run_despite_stalls(limit, &mut replies).await;

        if !have_ended && let Some(kill_switch) = &self.kill_switch {
            boxed(kill_switch.read_or_kill(replies)).await;
        }
        have_ended
    }

    /// Ends the application's connection if it waits for a reply that the server will never send.
    pub(super) async fn kill_if_stuck(&mut self) {
        if let Some(kill_switch) = &self.kill_switch {
            boxed(kill_switch.kill_if_stuck(&mut self.connection)).await;
        }
    }

    /// Releases the savepoint, which makes this call's writes part of the outer transaction.
    /// Returns `Err` if the release failed. Returns `Ok(Err(_))` after a failure that may have followed the
    /// release.
    async fn release(&mut self) -> Result<sqlx::Result<()>, IgnoredFailure> {
        if self.levels().await.map_err(IgnoredFailure::Error)? != 1 {
            return Err(IgnoredFailure::Depth);
        }
        self.connection.flush().await.map_err(IgnoredFailure::Error)?;

        let savepoint = self.savepoint();
        match DB::release(&mut self.connection, &savepoint).await {
            // PostgreSQL may have released the savepoint before the cancellation. A rollback would then find a
            // newer or an older savepoint of that name, and undo too little or too much.
            Err(error) if !DB::ENDS_SILENTLY && is_interruption(&error) => {
                DB::TransactionManager::start_rollback(&mut self.connection);
                return Ok(DB::fail_next_statement(&mut self.connection, false).await.and(Err(error)));
            }
            released => released.map_err(IgnoredFailure::Error)?,
        }

        // On SQLite, the release has already lowered sqlx's transaction depth, so `Drop` has
        // nothing to roll back. On other databases, `DB::release` has set an empty savepoint of the
        // same name, which stays open until `pop_savepoint` removes it.
        self.open = DB::DEPTH_IS_CURRENT;
        Ok(DB::pop_savepoint(&mut self.connection, &savepoint).await)
    }

    /// Returns the number of open savepoints, counting this call's savepoint and all that are
    /// nested inside it.
    async fn levels(&mut self) -> sqlx::Result<usize> {
        DB::settle(&mut self.connection).await?;
        let depth = DB::TransactionManager::get_transaction_depth(&self.connection);
        let levels = depth.saturating_sub(self.outer_depth);
        // If `levels` is zero, sqlx has already rolled back this call's savepoint, because a nested
        // BEGIN was cancelled. `Drop` must not roll back again.
        self.open &= levels > 0;
        Ok(levels)
    }
}

/// Queues the rollback to the savepoint, so that it runs before the outer transaction's next
/// statement.
impl<DB: Database> Drop for Joined<'_, DB> {
    fn drop(&mut self) {
        if !self.open {
            return;
        }
        // Roll back this call's savepoint, and any nested transactions that the user's function
        // left open. On SQLite, sqlx's transaction depth may be out of date, so roll back exactly
        // one level there.
        let depth = DB::TransactionManager::get_transaction_depth(&self.connection);
        let levels = if DB::DEPTH_IS_CURRENT { depth.saturating_sub(self.outer_depth) } else { 1 };
        for _ in 0..levels {
            DB::TransactionManager::start_rollback(&mut self.connection);
        }
    }
}
