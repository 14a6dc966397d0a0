//! Passes the connection between a transaction and its nested savepoints.
//!
//! Only the innermost open savepoint has the connection, so the statements of two savepoints cannot
//! interleave. A savepoint returns the connection to its parent when it is dropped. `Drop` cannot
//! await, so the savepoint also passes on the rollback that is still due. The only way to reach the
//! connection is [`State::connection`], which runs that rollback first.

use std::fmt;

use sea_orm::DbErr;
use tokio::sync::oneshot;

use super::{SeaOrmDatabase, exec_error, refusal};
use crate::transaction::own::savepoint::{SavepointState, probe_savepoint_with_retries};

/// The part of a `SeaOrmTx` that moves to its parent when it is dropped.
pub(super) struct State<'t, DB: SeaOrmDatabase> {
    /// `None` while a nested savepoint has the connection.
    connection: Option<&'t mut DB::Connection>,
    /// Receives the state of the nested savepoint when that savepoint is dropped.
    nested: Option<oneshot::Receiver<Self>>,
    /// The name of a savepoint that must be rolled back before any other statement runs.
    rollback: Option<String>,
    /// `true` from the moment a RELEASE is sent until the database has replied. If the flag stays
    /// set, the savepoint's writes may be part of the transaction although its commit did not
    /// return `Ok`, so the transaction must not commit.
    is_releasing: bool,
}

impl<'t, DB: SeaOrmDatabase> State<'t, DB> {
    pub(super) fn new(connection: &'t mut DB::Connection) -> Self {
        Self { connection: Some(connection), ..Self::default() }
    }

    /// Returns the connection, after rolling back any savepoint that has been dropped. If that
    /// rollback fails or is cancelled, the next call tries it again.
    pub(super) async fn connection(&mut self) -> Result<&mut DB::Connection, Unusable> {
        // A savepoint can be dropped before its own nested savepoint, so follow the whole chain.
        while let Some(nested) = &mut self.nested {
            let returned = nested.try_recv().map_err(|_| Unusable::SavepointOpen)?;
            // Prefer the rollback of the outer savepoint, which also undoes the inner one.
            *self = Self { rollback: self.rollback.take().or(returned.rollback), ..returned };
        }

        if self.is_releasing {
            return Err(Unusable::ReleaseUnknown);
        }

        let connection = self.connection.as_deref_mut().ok_or(Unusable::SavepointOpen)?;
        if let Some(savepoint) = &self.rollback {
            match probe_savepoint_with_retries::<DB>(connection, savepoint).await {
                SavepointState::Intact => self.rollback = None,
                SavepointState::Gone => return Err(Unusable::TransactionEnded),
                SavepointState::Unknown => return Err(Unusable::RollbackFailed),
            }
        }
        Ok(connection)
    }

    /// Moves the connection into the state of a new savepoint. Returns that state, and the sender
    /// through which the savepoint gives it back.
    pub(super) fn lend(&mut self) -> (Self, oneshot::Sender<Self>) {
        let (sender, receiver) = oneshot::channel();
        self.nested = Some(receiver);
        (Self { connection: self.connection.take(), ..Self::default() }, sender)
    }

    /// Makes the next call to `connection` roll back to `savepoint`. This replaces a scheduled
    /// rollback of a savepoint that is nested in `savepoint`.
    pub(super) fn schedule_rollback(&mut self, savepoint: String) {
        self.rollback = Some(savepoint);
    }

    /// Releases `savepoint`, which makes its writes part of the enclosing transaction.
    pub(super) async fn release(&mut self, savepoint: &str) -> Result<(), DbErr> {
        self.connection().await?;
        let connection = self.connection.as_deref_mut().ok_or(Unusable::SavepointOpen)?;
        self.is_releasing = true;
        let released = DB::orm_execute_text(connection, format!("RELEASE SAVEPOINT {savepoint}")).await;
        // An error from the database means that the savepoint was not released, so it can still be
        // rolled back. Any other error leaves the outcome unknown.
        self.is_releasing = !matches!(released, Ok(_) | Err(sqlx::Error::Database(_)));
        released.map(drop).map_err(exec_error)
    }
}

impl<DB: SeaOrmDatabase> Default for State<'_, DB> {
    fn default() -> Self {
        Self { connection: None, nested: None, rollback: None, is_releasing: false }
    }
}

/// The reason why a `SeaOrmTx` can neither run a statement nor commit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unusable {
    SavepointOpen,
    ReleaseUnknown,
    RollbackFailed,
    TransactionEnded,
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SavepointOpen => {
                "a savepoint of this transaction is still open; run the statement on that savepoint, or \
                 commit or drop the savepoint first. Savepoints cannot run concurrently"
            }
            Self::ReleaseUnknown => {
                "the commit of a savepoint was cancelled or got no reply, so its outcome is unknown and \
                 the whole transaction must be rolled back"
            }
            Self::RollbackFailed => {
                "a savepoint could not be rolled back, probably because the connection is broken"
            }
            Self::TransactionEnded => {
                "a savepoint could not be rolled back, because the database or one of the function's \
                 statements has ended the transaction"
            }
        })
    }
}

impl std::error::Error for Unusable {}

impl From<Unusable> for DbErr {
    fn from(reason: Unusable) -> Self {
        refusal(reason.to_string())
    }
}
