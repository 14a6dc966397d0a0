//! Detects outdated reads by a locked call that uses an enclosing call's transaction without joining it.
//!
//! Only the fence row shows that another holder has committed since the snapshot. An exclusive lock therefore
//! advances its row for the sake of the next holder, and a shared lock reads the row.

use std::sync::{Arc, atomic::Ordering};

use super::{JoinStart, OuterOwner};
use crate::{
    error::{Error, code::is_outage},
    hold::{Certainty, Hold},
    kind::Kind,
    observe::log,
    store::Store,
    transaction::{
        PoolStates, Running, Tx, TxSpec,
        driver::{Database, Visibility},
        own::commit::not_committed,
        pool::test_transaction::OuterConnection,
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
        for (hold, certainty) in holds {
            // Only MySQL can show that a guess was wrong.
            if certainty == Certainty::Guessed && !DB::OVERWRITES_NEWER_ROWS {
                continue;
            }
            // `Error::Database` and `Error::Fenced` would tell the caller that the body has not run.
            let after_the_body = |error| match error {
                Error::Database { path, source } => Error::NotCommitted { path, rolled_back: true, source },
                error @ Error::Fenced { .. } => not_committed(&hold, error),
                error => error,
            };
            let connection = tx.connection().map_err(after_the_body)?;
            if self.compare(connection, &hold).await.map_err(after_the_body)? {
                // This check also turns off the profiling that `compare` has turned on.
                drop(tx.stale_read_error().await);
                let remedy = if certainty == Certainty::Guessed { WRONG_GUESS } else { "" };
                return Err(not_committed(&hold, format!("{HIDDEN_READ}{remedy}")));
            }
        }
        Ok(())
    }

    /// Returns whether the snapshot is older than the lock `hold`. If so, this saves the connection's read
    /// counters in `outer`.
    pub(crate) async fn compare(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<bool, Error> {
        let visibility = if DB::OVERWRITES_NEWER_ROWS && self.outer.row.is_some() && !hold.kind().is_shared()
        {
            self.join(connection, hold, false).await?
        } else if let Some(visibility) = self.try_to_advance(connection, hold).await? {
            visibility
        } else {
            self.join(connection, hold, true).await?
        };
        let Visibility::Stale(since) = visibility else { return Ok(false) };
        self.outer.stale_since.get_or_init(|| since);
        Ok(true)
    }

    /// Advances the fence rows of `hold` if that lock is exclusive. Returns `None` if the rows cannot be written,
    /// which must not fail a call that has not asked for a fence.
    pub(crate) async fn try_to_advance(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
    ) -> Result<Option<Visibility>, Error> {
        let (outer, state) = (self.outer, self.states.of(self.outer.pool()));
        if hold.kind().is_shared() && hold.kind() != Kind::Permit(1)
            || !outer.may_read_stale_data()
            || hold.parts().iter().any(|part| outer.began_under(part))
            || DB::is_read_only(&outer.identity)
            || state.is_fence_forbidden.load(Ordering::Relaxed)
        {
            return Ok(None);
        }
        let error = match self.join(connection, hold, false).await {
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
        let is_refused = matches!(error, Error::Fenced { .. } | Error::ForeignFence { .. });
        if is_refused || is_caused_by(DB::is_conflict) || is_caused_by(is_outage) {
            Ok(None)
        } else {
            Err(error)
        }
    }

    /// Takes the steps of a joined call with an empty body.
    async fn join(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
        unfenced: bool,
    ) -> Result<Visibility, Error> {
        let spec = TxSpec { isolation: None, unfenced, requires_new: false };
        let (connection, owner) =
            (OuterConnection::Given(connection), OuterOwner::Ours(self.outer.pool().clone()));
        let mut start = JoinStart::<DB>::new(connection, hold, spec, self.states, owner, None).await?;
        if unfenced {
            start.read_rows(self.outer);
        }
        let mut joined = start.finish().await?;
        let visibility = joined.stale_since.take().map_or(Visibility::Current, Visibility::Stale);
        joined.commit().await.map(|()| visibility)
    }
}

const HIDDEN_READ: &str = "the body may have read from a snapshot that is older than its lock. One of its \
    arguments can contain the connection of the outer transaction, which took its snapshot before another \
    holder of the lock committed. zklock's own check in an earlier nested call can have taken that snapshot. \
    Run the outer transaction again. To avoid this, give the outer call \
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
