//! Translates errors into HTTP statuses.

use super::{Error, Topic};

impl Error {
    /// Returns the HTTP status with which a service would usually respond to this error.
    ///
    /// | status | errors |
    /// |---|---|
    /// | 400 | `InvalidPath`, `InvalidKey`, a list of paths that is empty or too long, and a key that the database's encoding cannot represent |
    /// | 409 | `WrongKind` |
    /// | 422 | `KeyReused` |
    /// | 423 | `Busy` |
    /// | 503 | `Lost`, `Closed`, `Unavailable`, and all other errors that are [retryable](Self::is_retryable) |
    /// | 504 | `Overrun` |
    /// | 500 | all other errors |
    ///
    /// The status does not say whether a retry is safe. With the cargo feature `axum`, `Error`
    /// implements `IntoResponse`, and its response has a `Retry-After` header only if it is.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// assert_eq!(zklock::Error::for_test("closed").http_status(), 503);
    /// ```
    pub fn http_status(&self) -> u16 {
        match self {
            Self::InvalidKey { .. } => 400,
            _ if self.is_invalid_identifier() || self.is_about(Topic::ListLength) => 400,
            Self::WrongKind { .. } => 409,
            Self::KeyReused { .. } => 422,
            Self::Busy { .. } => 423,
            Self::Overrun { .. } => 504,
            Self::Lost { .. } | Self::Closed { .. } | Self::Unavailable { .. } => 503,
            _ if self.is_retryable() => 503,
            _ => 500,
        }
    }

    /// Returns `true` if a value cannot be part of a path, or if the database's encoding cannot
    /// represent a path or a key.
    pub(super) fn is_invalid_identifier(&self) -> bool {
        match self {
            Self::InvalidPath { .. } => true,
            Self::Database { source, .. } => source.is_unencodable(),
            _ => false,
        }
    }
}
