//! Detects outdated reads by a locked call that uses an enclosing call's transaction without joining it.
//!
//! Only the fence row shows that another holder has committed since the snapshot. An exclusive lock therefore
//! advances its row for the sake of the next holder, and a shared lock reads the row.
//!
//! Unless both the transaction and the lock could be fenced, the row is written only before COMMIT, so that it cannot
//! block a `requires_new` call. On `InnoDB`, the row is also read only then. An earlier read could take the snapshot,
//! which would be outdated for the next inner lock.

use std::sync::{Arc, atomic::Ordering};

use uuid::Uuid;

use super::{JoinStart, OuterOwner, stale_read::STALE_READ, start::create_ahead};
use crate::{
    boxed::outlined,
    error::{Error, code::is_outage},
    hold::{Certainty, Hold},
    observe::log,
    store::Store,
    transaction::{
        PoolStates, Running, Tx, TxSpec,
        driver::{Database, Visibility},
        failed,
        fence::{Row, list::ROWS_PER_MESSAGE, row_wait::BRIEF_WAIT},
        limits,
        own::commit::not_committed,
        pool::{state::PoolState, test_transaction::OuterConnection},
    },
};

/// Compares the snapshot of the transaction `outer` with the locks of inner calls.
pub(crate) struct Check<'a, DB: Database> {
    pub(crate) outer: &'a Running<DB>,
    pub(crate) states: &'a PoolStates,
    pub(crate) store: &'a dyn Store,
}

impl<DB: Database> Check<'_, DB> {
    /// Checks the locks of inner calls that may have received the connection inside an argument. Returns an
    /// error if the transaction must not commit.
    ///
    /// The bodies have already run, and zklock cannot tell whether they read from the snapshot. So an
    /// outdated snapshot always fails the transaction.
    pub(crate) async fn before_commit(
        &self,
        tx: &mut Tx<'_, DB>,
        holds: Vec<(Arc<Hold>, Certainty)>,
    ) -> Result<(), Error> {
        if let Some((first, _)) = holds.first() {
            let connection = tx.connection().map_err(|error| after_the_body(first, error))?;
            let locks: Vec<_> = holds.iter().map(|(hold, _)| hold).collect();
            outlined(self.create_rows(connection, &locks)).await?;
        }
        for (hold, certainty) in holds {
            // Only MySQL can show that a guess was wrong.
            if certainty == Certainty::Guessed && !DB::OVERWRITES_NEWER_ROWS {
                continue;
            }
            let after_the_body = |error| after_the_body(&hold, error);
            let connection = tx.connection().map_err(after_the_body)?;
            if let Visibility::Stale(since) = self.compare(connection, &hold).await.map_err(after_the_body)? {
                self.outer.stale_since.get_or_init(|| since);
                // This check also turns off the profiling that `compare` has turned on.
                drop(tx.stale_read_error().await);
                let remedy = if certainty == Certainty::Guessed { WRONG_GUESS } else { "" };
                return Err(not_committed(&hold, format!("{HIDDEN_READ}{remedy}")));
            }
        }
        Ok(())
    }

    /// Prepares to detect outdated reads by a body that is about to run under `hold`. The transaction keeps the
    /// same lock as `kept`.
    pub(crate) async fn before_body(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
        kept: &Arc<Hold>,
    ) -> Result<(), Error> {
        let is_fenced = self.is_fenced(hold);
        if is_fenced || hold.kind().is_shared() || !DB::OVERWRITES_NEWER_ROWS {
            let access = if is_fenced { Access::Write } else { Access::ReadBeforeBody };
            self.remember(outlined(self.join(connection, hold, access)).await?);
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
            self.outer.stale_since.get_or_init(|| since);
        }
    }

    /// Leaves the fence rows of `hold` to [`Self::finish_deferred`].
    pub(crate) async fn defer(&self, connection: &mut DB::Connection, hold: &Arc<Hold>) -> Result<(), Error> {
        if self.outer.may_read_stale_data() {
            self.note_reads(connection, hold).await?;
            self.outer.deferred.lock().locks.push(Arc::downgrade(hold));
        }
        Ok(())
    }

    /// Records whether the transaction has read since its last deferred lock. This runs for each new lock, because
    /// the server remembers only its last 100 statements.
    async fn note_reads(&self, connection: &mut DB::Connection, hold: &Arc<Hold>) -> Result<(), Error> {
        let since = self.outer.deferred.lock().since;
        let counted = tokio::select! {
            biased;
            counted = DB::count_reads(connection, &self.outer.identity, since) => counted,
            reason = limits::over(hold) => return Err(hold.error(reason)),
        };
        if let Some((counters, has_read)) = counted.map_err(|error| failed(hold, error))? {
            let mut deferred = self.outer.deferred.lock();
            deferred.since = Some(counters);
            if has_read {
                deferred.before_last_read = deferred.locks.len();
            }
        }
        Ok(())
    }

    /// Checks and advances the rows of the deferred locks. Returns an error if the transaction, whose own lock is
    /// `owner`, must not commit.
    pub(crate) async fn finish_deferred(
        &self,
        connection: &mut DB::Connection,
        owner: &Arc<Hold>,
    ) -> Result<(), Error> {
        self.note_reads(connection, owner).await.map_err(|error| after_the_body(owner, error))?;
        let deferred = std::mem::take(&mut *self.outer.deferred.lock());
        // A joined call that has failed has also released its lock.
        let holds: Vec<_> =
            deferred.locks.iter().map(|hold| hold.upgrade().filter(|hold| hold.check().is_ok())).collect();
        outlined(self.create_rows(connection, &holds.iter().flatten().collect::<Vec<_>>())).await?;
        for (index, hold) in holds.into_iter().enumerate() {
            let Some(hold) = hold else { continue };
            let after_the_body = |error| after_the_body(&hold, error);
            if index >= deferred.before_last_read {
                match self.try_to_advance(connection, &hold).await {
                    Ok(_) => {}
                    Err(Error::Busy { .. }) => {
                        log!(warn: path = %hold.path(), "an unfenced inner lock commits while \
                            an earlier holder's transaction is open, so updates can be lost; fence every writer");
                    }
                    Err(error) => return Err(after_the_body(error)),
                }
            } else if let Visibility::Stale(_) =
                self.compare_unfenced(connection, &hold).await.map_err(after_the_body)?
            {
                return Err(not_committed(&hold, STALE_READ));
            }
        }
        Ok(())
    }

    /// Returns whether the rows of `hold` must be written, like those of a fenced call.
    fn is_fenced(&self, hold: &Hold) -> bool {
        DB::OVERWRITES_NEWER_ROWS && self.outer.row.is_some() && !hold.kind().is_shared()
    }

    async fn compare(&self, connection: &mut DB::Connection, hold: &Arc<Hold>) -> Result<Visibility, Error> {
        if self.is_fenced(hold) {
            outlined(self.join(connection, hold, Access::Write)).await
        } else {
            self.compare_unfenced(connection, hold).await
        }
    }

    async fn compare_unfenced(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Visibility, Error> {
        match self.try_to_advance(connection, hold).await? {
            Some(visibility) => Ok(visibility),
            None => outlined(self.join(connection, hold, Access::ReadBeforeCommit)).await,
        }
    }

    /// Advances the fence rows of `hold` if that lock is exclusive. Returns `None` if the rows cannot be written,
    /// which must not fail a call that has not asked for a fence. Returns `Error::Busy` if a row stays locked.
    async fn try_to_advance(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Option<Visibility>, Error> {
        let (outer, state) = (self.outer, self.states.of(self.outer.pool()));
        if !self.may_advance(hold, &state) {
            return Ok(None);
        }
        let error = match self.advance_later_paths(connection, hold).await {
            Ok(visibility) => {
                drop(state.sweep_if_due(outer.pool(), self.store));
                return Ok(Some(visibility));
            }
            Err(error) => error,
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
            Err(error)
        }
    }

    fn may_advance(&self, hold: &Arc<Hold>, state: &PoolState) -> bool {
        hold.kind().admits_one_holder()
            && !DB::is_read_only(&self.outer.identity)
            && !state.is_fence_forbidden.load(Ordering::Relaxed)
            // While a service moves to a new store, it locks each path in both. A row with the id of the new
            // store would shut out the instances that know only the old one. A list with any other path
            // still needs its rows.
            && !hold.parts().iter().all(|part| self.outer.began_under_another_store(part))
    }

    /// Creates the missing rows of all `holds` before the transaction locks the first one. When `InnoDB` splits
    /// a page, it can turn a row lock into a gap lock, for which the inserts of the other rows would wait.
    async fn create_rows(&self, connection: &mut DB::Connection, holds: &[&Arc<Hold>]) -> Result<(), Error> {
        if !DB::LOCKS_GAPS {
            return Ok(());
        }
        let (pool, state) = (self.outer.pool(), self.states.of(self.outer.pool()));
        let mut parts: Vec<_> = holds
            .iter()
            .filter(|hold| self.may_advance(hold, &state))
            .flat_map(|hold| hold.parts())
            .collect();
        parts.retain(|part| !self.outer.began_under(part));
        let store = |part: &Hold| part.token().ensemble().to_bytes();
        parts.sort_by_key(|part| (store(part), part.path()));
        parts.dedup_by_key(|part| (store(part), part.path()));
        // A single row needs no extra step. Each batch has its own time limit on the second connection.
        let stores = parts.chunk_by(|one, next| store(one) == store(next)).filter(|_| parts.len() > 1);
        for parts in stores.flat_map(|parts| parts.chunks(ROWS_PER_MESSAGE)).collect::<Vec<_>>() {
            let (first, table) = (parts[0], state.tables.names().fence);
            let server_table = state.lock_tables.server_table(store(first));
            let row = |part: &&Arc<Hold>| Row {
                server_table: server_table.clone(),
                ..Row::new(part, Uuid::nil(), table.clone())
            };
            let rows = parts.iter().map(row).collect();
            tokio::select! {
                biased;
                created = create_ahead(connection, pool, &state, rows, first.remaining()) => {
                    created.map_err(|error| not_committed(first, error))?;
                }
                reason = limits::over(first) => return Err(first.error(reason)),
            }
        }
        Ok(())
    }

    /// Advances the rows of the paths of `hold` that were locked after the transaction began.
    async fn advance_later_paths(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Visibility, Error> {
        let mut holds: Vec<_> = hold.parts().iter().filter(|part| !self.outer.began_under(part)).collect();
        if holds.len() == hold.parts().len() {
            holds = vec![hold];
        }
        let mut visibility = Visibility::Current;
        for hold in holds {
            if let stale @ Visibility::Stale(_) =
                outlined(self.join(connection, hold, Access::WriteIfFree)).await?
            {
                visibility = stale;
            }
        }
        Ok(visibility)
    }

    /// Takes the steps of a joined call with an empty body.
    async fn join(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
        access: Access,
    ) -> Result<Visibility, Error> {
        let mut start = self.start(connection, hold, access).await?;
        if access == Access::WriteIfFree {
            let busy = || Error::Busy { path: hold.path().clone(), waited: BRIEF_WAIT, holder: None };
            let are_free = start.are_rows_free_soon().await;
            if let Some(error) = are_free.map_or_else(Some, |are_free| (!are_free).then(busy)) {
                start.give_up(&error).await;
                return Err(error);
            }
        }
        finish(start).await
    }

    async fn start<'c>(
        &self,
        connection: &'c mut DB::Connection,
        hold: &Arc<Hold>,
        access: Access,
    ) -> Result<JoinStart<'c, DB>, Error> {
        let unfenced = matches!(access, Access::ReadBeforeBody | Access::ReadBeforeCommit);
        let spec = TxSpec { isolation: None, unfenced, requires_new: false };
        let (connection, owner) =
            (OuterConnection::Given(connection), OuterOwner::Ours(self.outer.pool().clone()));
        let mut start = JoinStart::<DB>::new(connection, hold, spec, self.states, owner, None).await?;
        if unfenced {
            start.read_rows(self.outer, access == Access::ReadBeforeCommit);
        }
        Ok(start)
    }
}

async fn finish<DB: Database>(start: JoinStart<'_, DB>) -> Result<Visibility, Error> {
    let mut joined = start.finish().await?;
    let visibility = joined.stale_since.take().map_or(Visibility::Current, Visibility::Stale);
    joined.commit().await.map(|()| visibility)
}

/// What [`Check::join`] does with the fence rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Write,
    WriteIfFree,
    ReadBeforeBody,
    ReadBeforeCommit,
}

/// Replaces the errors that would tell the caller that the body has not run.
fn after_the_body(hold: &Arc<Hold>, error: Error) -> Error {
    match error {
        Error::Database { path, source } => Error::NotCommitted { path, rolled_back: true, source },
        error @ Error::Fenced { .. } => not_committed(hold, error),
        Error::Busy { .. } => not_committed(hold, OPEN_WRITER),
        error => error,
    }
}

const OPEN_WRITER: &str = "an earlier holder of an inner lock has not ended its transaction, so the data that the \
    body read may be stale. Run the outer transaction again if its error is retryable. \
    A fenced inner call waits for such a holder";

const HIDDEN_READ: &str = "the body may have read from a snapshot that is older than its lock. One of its \
    arguments can contain the connection of the outer transaction, which took its snapshot before another \
    holder of the lock committed. zklock's own check in an earlier nested call can have taken that snapshot. \
    Run the outer transaction again if its error is retryable. To avoid this, give the outer call \
    `transactional(isolation = \"read committed\")`";

const WRONG_GUESS: &str =
    ". If the inner function never uses that connection, give it `until_commit = false`";

/// Returns a number that changes with every statement on the connection of `outer`, or `None` if the
/// server does not reveal it well before the lock `hold` times out.
#[cfg(feature = "mysql")]
pub(crate) async fn request_counter(outer: &Running<sqlx::MySql>, hold: &Hold) -> Option<u64> {
    let rows = crate::transaction::pool::second_connection::fetch(
        outer.pool(),
        outer.identity.request_counter_query()?,
        hold.remaining(),
    )
    .await?;
    sqlx::Row::try_get_unchecked(rows.first()?, 0).ok()
}
