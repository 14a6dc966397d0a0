//! Reports a body that read from a snapshot older than its lock.

use std::sync::Arc;

use crate::{
    boxed::boxed,
    error::Error,
    hold::{Certainty, Hold},
    transaction::{
        driver::{Database, snapshots::ReadCounters},
        errors::not_committed,
        joined::recovery,
        limits,
        tx::{Inner, Tx},
    },
};

impl<DB: Database> Tx<'_, DB> {
    /// Undoes the writes of a failed body, and then returns the [`stale_read_error`](Self::stale_read_error).
    /// In the opposite order, that check would overwrite the connection's last error, which may be a conflict.
    pub(crate) async fn undo_and_check_reads(&mut self) -> Option<Error> {
        let savepoint = self.savepoint();
        let hold = self.hold()?.clone();
        let undo = recovery::roll_back_and_record::<DB>(self.connection().ok()?, &savepoint);
        if let Err(error) = limits::while_held(&hold, undo).await {
            return Some(error);
        }
        self.stale_read_error().await
    }

    /// Returns the error that replaces the body's result if the body read from a snapshot older
    /// than its lock. For a joined transaction, `commit` makes this check itself.
    pub(crate) async fn stale_read_error(&mut self) -> Option<Error> {
        match &mut *self.inner {
            Inner::Own(transaction) => {
                let transaction = transaction.as_mut()?;
                let since = *transaction.running().inner_locks.stale_since.get()?;
                let hold = transaction.hold().clone();
                boxed(stale_read_error::<DB>(transaction.connection().ok()?, &hold, since)).await
            }
            Inner::Joined(joined) => joined.stale_read_error().await,
        }
    }

    /// Returns whether the transaction's snapshot lacks the commit of a lock's previous holder.
    pub(crate) fn has_stale_snapshot(&self) -> bool {
        match &*self.inner {
            Inner::Own(_) => self.running().is_some_and(|running| running.inner_locks.has_stale_snapshot()),
            Inner::Joined(joined) => joined.stale_since.is_some(),
        }
    }
}

/// Returns an error if the transaction has read from a snapshot that is older than the lock `hold`.
/// `since` has the connection's read counters from the moment when the snapshot was found to be
/// outdated.
pub(crate) async fn stale_read_error<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    since: ReadCounters,
) -> Option<Error> {
    match limits::while_held(hold, DB::has_read(connection, since)).await {
        Ok(Ok(has_read)) => has_read.then(|| stale_read(hold)),
        Ok(Err(error)) => Some(not_committed(hold, error)),
        Err(error) => Some(error),
    }
}

pub(super) fn stale_read(hold: &Hold) -> Error {
    let reason = "the body read from a snapshot that is older than its lock, so the data may be stale. The outer \
        transaction took the snapshot with an earlier read, which can be zklock's own check in an earlier nested \
        call, and another holder of the lock has committed since";
    not_committed(hold, format!("{reason}. {CURE}"))
}

pub(super) fn hidden_read(hold: &Hold, certainty: Certainty) -> Error {
    let reason = "the body may have read from a snapshot that is older than its lock. One of its arguments can \
        contain the connection of the outer transaction, which took its snapshot before another holder of the \
        lock committed. zklock's own check in an earlier nested call can have taken that snapshot";
    let wrong_guess = ". If the inner function never uses that connection, give it `until_commit = false`";
    let remedy = if certainty == Certainty::Guessed { wrong_guess } else { "" };
    not_committed(hold, format!("{reason}. {CURE}{remedy}"))
}

const CURE: &str = "To avoid this, run the pool at READ COMMITTED (on MariaDB and MySQL, with `SET SESSION \
    TRANSACTION ISOLATION LEVEL READ COMMITTED` in its `after_connect`), or give the outer function \
    `transactional(isolation = \"read committed\")`. Otherwise run the outer transaction again if its error is \
    retryable, as `retry = 3` on that function does";

/// The reason why the check of an inner lock has failed just before COMMIT.
pub(super) enum CheckError {
    /// The open transaction of an earlier holder still has one of the lock's fence rows.
    OpenWriter,
    Other(Error),
}

impl From<Error> for CheckError {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl CheckError {
    /// Returns the error for the caller, whose body has already run.
    pub(super) fn into_error(self, hold: &Arc<Hold>) -> Error {
        match self {
            Self::OpenWriter => not_committed(hold, OPEN_WRITER),
            Self::Other(error) => after_the_body(hold, error),
        }
    }
}

/// Replaces the errors that would tell the caller that the body has not run.
pub(super) fn after_the_body(hold: &Arc<Hold>, error: Error) -> Error {
    let follows_end = error.follows_end();
    match error {
        Error::Database { path, source, outcome } if follows_end => {
            Error::TransactionEnded { path, source, outcome }
        }
        Error::Database { path, source, outcome } => {
            Error::NotCommitted { path, rolled_back: true, source, outcome }
        }
        error @ Error::Fenced { .. } => not_committed(hold, error),
        error => error,
    }
}

const OPEN_WRITER: &str = "an earlier holder of an inner lock has not ended its transaction, so the data that the \
    body read may be stale. Run the outer transaction again if its error is retryable. \
    A fenced inner call waits for such a holder";
