use std::fmt;

use zklock::sqlx;

use crate::torture::unwell::journal::Outcome;

/// The error type of the locked functions.
#[derive(Debug)]
pub(super) enum Failure {
    Lock(zklock::Error),
    /// A statement of the application has failed.
    Sql(sqlx::Error),
    /// The application's own COMMIT has failed.
    Commit(sqlx::Error),
    Declined,
    /// The caller has dropped the call.
    HungUp,
}

impl Failure {
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Lock(error) if !error.may_have_committed() => {
                Outcome::Failed(error.kind(), self.to_string())
            }
            Self::Lock(_) | Self::Commit(_) | Self::HungUp => Outcome::Unknown(self.to_string()),
            Self::Sql(_) => Outcome::Failed("own statement", self.to_string()),
            Self::Declined => Outcome::Declined,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lock(error) => error.fmt(f),
            Self::Sql(error) | Self::Commit(error) => error.fmt(f),
            Self::Declined => f.write_str("declined"),
            Self::HungUp => f.write_str("hung up"),
        }
    }
}

impl std::error::Error for Failure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Lock(error) => Some(error),
            Self::Sql(error) | Self::Commit(error) => Some(error),
            Self::Declined | Self::HungUp => None,
        }
    }
}

impl From<zklock::Error> for Failure {
    fn from(error: zklock::Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self::Sql(error)
    }
}
