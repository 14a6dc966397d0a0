//! Carries an [`Error`] inside SeaORM's `DbErr`, and finds the errors that SeaORM's own types hide.

#[cfg(feature = "sqlx")]
use std::error::Error as StdError;
use std::sync::Arc;

use sea_orm::DbErr;

use super::Error;

/// Lets a function with `#[zk_lock]` return `Result<T, DbErr>`. Use [`Error::from_db_err`] to get
/// the original error back.
///
/// The result is a `DbErr::TryIntoErr`, because that is the only variant that can hold an error of
/// any type.
impl From<Error> for DbErr {
    fn from(error: Error) -> Self {
        Self::TryIntoErr { from: "zklock::Error", into: "DbErr", source: Arc::new(error) }
    }
}

impl Error {
    /// Returns the zklock error inside `error`, or `None` if `error` did not come from zklock. This
    /// method needs the feature `sea-orm`.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// use sea_orm::DbErr;
    /// use zklock::Error;
    ///
    /// fn should_retry(error: &DbErr) -> bool {
    ///     Error::from_db_err(error).is_some_and(Error::is_retryable)
    /// }
    /// ```
    pub fn from_db_err(error: &DbErr) -> Option<&Self> {
        match error {
            DbErr::TryIntoErr { source, .. } => source.downcast_ref(),
            _ => None,
        }
    }
}

/// Returns the error inside a `TransactionError`, which has no `source` in SeaORM 2.0.4. A downcast must name the
/// error type of the closure, so this function tries the usual ones.
#[cfg(feature = "sqlx")]
pub(super) fn inside_transaction_error<'a>(
    error: &'a (dyn StdError + 'static),
) -> Option<&'a (dyn StdError + 'static)> {
    inside::<DbErr>(error, |inner| inner)
        .or_else(|| inside::<Error>(error, |inner| inner))
        .or_else(|| inside::<sqlx::Error>(error, |inner| inner))
        .or_else(|| inside::<anyhow::Error>(error, |inner| &**inner))
        .or_else(|| inside::<Box<dyn StdError + Send + Sync>>(error, |inner| &**inner))
}

#[cfg(feature = "sqlx")]
fn inside<'a, E: std::fmt::Display + std::fmt::Debug + 'static>(
    error: &'a (dyn StdError + 'static),
    as_std_error: fn(&E) -> &(dyn StdError + 'static),
) -> Option<&'a (dyn StdError + 'static)> {
    Some(match error.downcast_ref()? {
        sea_orm::TransactionError::<E>::Connection(inner) => inner,
        sea_orm::TransactionError::Transaction(inner) => as_std_error(inner),
    })
}
