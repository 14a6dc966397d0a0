//! Describes a transaction that has ended before zklock ended it.

use super::abort::CommitOutcome;

/// The reason why the database has rolled back a whole transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A deadlock, or a lock timeout with `innodb_rollback_on_timeout`.
    Deadlock,
    /// With `innodb_snapshot_isolation`, the transaction locked a row that had changed since its snapshot.
    RowChanged,
    /// The database has rolled the transaction back, but a write may have survived in a non-transactional table.
    Unconfirmed,
    /// The last statement was a failed rollback to a savepoint, whose error has overwritten the cause. The body may
    /// have ended the transaction itself, or have written between a conflict and that statement.
    Hidden,
}

impl Conflict {
    pub(crate) fn is_confirmed(self) -> bool {
        matches!(self, Self::Deadlock | Self::RowChanged)
    }
}

/// What a rollback has learned about a transaction that had already ended, so that its savepoint was gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlyEnd {
    /// The connection's last error shows this conflict, and the fence row shows that the body had not committed.
    Conflict(Conflict),
    /// The last error confirms a conflict, but no fence row shows whether the body had committed before.
    UnprovenConflict,
    /// The fence row shows that the body has committed.
    Committed,
    /// Nothing shows a conflict, but the fence row shows that the transaction was rolled back. The writes that
    /// followed may have been committed one by one.
    RolledBack,
    /// Nothing shows how the transaction has ended, so the body may have committed it.
    Unexplained,
}

impl EarlyEnd {
    /// Combines the connection's last error, `conflict`, with the `outcome` that the fence row shows.
    pub(crate) fn after(conflict: Conflict, outcome: CommitOutcome) -> Self {
        match outcome {
            CommitOutcome::NotCommitted => Self::Conflict(conflict),
            CommitOutcome::Committed => Self::Committed,
            _ if conflict.is_confirmed() => Self::UnprovenConflict,
            _ => Self::Unexplained,
        }
    }

    /// Returns the conflict for which the database has rolled back the transaction. That does not prove that nothing
    /// was committed, because the body may have ignored an earlier conflict.
    pub(crate) fn conflict(self) -> Option<Conflict> {
        if let Self::Conflict(conflict) = self { Some(conflict) } else { None }
    }
}
