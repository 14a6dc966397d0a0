use zklock::{Error, sqlx};

use crate::torture::event::Outcome;

/// The reason why an operation failed.
#[derive(Debug)]
pub(super) enum Failure {
    Lock(Error),
    /// A statement in the body failed, so the transaction is rolled back.
    Sql(sqlx::Error),
    /// A transaction that the operation began itself may or may not have committed.
    Unknown(String),
    OnPurpose,
}

impl Failure {
    pub(super) fn outcome(&self) -> (Outcome, String) {
        let error = match self {
            Self::OnPurpose => return (Outcome::RolledBack, String::new()),
            Self::Sql(error) => return (Outcome::RolledBack, error.to_string()),
            Self::Unknown(why) => return (Outcome::CommitUnknown, why.clone()),
            Self::Lock(error) => error,
        };
        let outcome = match error {
            Error::Busy { .. } => Outcome::Busy,
            Error::Unavailable { .. } => Outcome::Unavailable,
            Error::Overrun { .. } => Outcome::Overrun,
            Error::Lost { .. } => Outcome::Lost,
            Error::Fenced { .. } => Outcome::Fenced,
            Error::ForeignFence { .. } => Outcome::ForeignFence,
            Error::NotCommitted { .. } => Outcome::NotCommitted,
            Error::TransactionEnded { .. } => Outcome::TransactionEnded,
            Error::CommitUnknown { .. } => Outcome::CommitUnknown,
            Error::Database { .. } => Outcome::Database,
            Error::Backend { .. } | Error::Closed { .. } => Outcome::Backend,
            _ => Outcome::Unexpected,
        };
        (outcome, error.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self::Sql(error)
    }
}
