//! Carries an [`Error`] inside SeaORM's `DbErr`.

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
