//! Maps the errors of the handlers to HTTP responses.

use std::fmt;

use axum::{
    Json,
    http::{StatusCode, header::RETRY_AFTER},
    response::{IntoResponse, Response},
};
use serde_json::json;
use zklock::Error;
use zklock::sqlx;

/// The error type of the handlers. `#[zk_lock]` only requires that it implements
/// `From<zklock::Error>`.
#[derive(Debug)]
pub(crate) enum Failure {
    Lock(zklock::Error),
    Database(sqlx::Error),
    Declined,
    NoSuchOrder(i64),
}

impl From<zklock::Error> for Failure {
    fn from(error: zklock::Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self::Database(error)
    }
}

impl Failure {
    /// Returns `true` if the client may safely send the same request again. A request whose writes
    /// may have been committed is not retryable.
    fn is_retryable(&self) -> bool {
        // A process that is shutting down fails its waiting calls with `Closed`. Their bodies never
        // ran, so another process can serve the retry.
        let is_closed = |error: &Error| matches!(error, Error::Closed { .. }) && !error.may_have_committed();
        matches!(self, Self::Lock(error) if error.is_retryable() || is_closed(error))
    }

    /// Returns the HTTP status and a machine-readable error code.
    fn kind(&self) -> (StatusCode, &'static str) {
        match self {
            Self::Lock(Error::Busy { .. }) => (StatusCode::LOCKED, "busy"),
            Self::Lock(Error::Overrun { .. }) => (StatusCode::GATEWAY_TIMEOUT, "overrun"),
            Self::Lock(Error::Lost { .. }) => (StatusCode::SERVICE_UNAVAILABLE, "lost"),
            Self::Lock(Error::Closed { .. }) => (StatusCode::SERVICE_UNAVAILABLE, "closed"),
            Self::Lock(Error::WrongKind { .. }) => (StatusCode::CONFLICT, "wrong_kind"),
            Self::Lock(Error::InvalidPath { .. }) => (StatusCode::BAD_REQUEST, "invalid_path"),
            Self::Lock(error) if error.is_retryable() => (StatusCode::SERVICE_UNAVAILABLE, "try_again"),
            Self::Lock(_) => (StatusCode::INTERNAL_SERVER_ERROR, "lock"),
            Self::Database(_) => (StatusCode::INTERNAL_SERVER_ERROR, "database"),
            Self::Declined => (StatusCode::PAYMENT_REQUIRED, "declined"),
            Self::NoSuchOrder(_) => (StatusCode::NOT_FOUND, "no_such_order"),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let (status, error) = self.kind();
        let mut response =
            (status, Json(json!({ "error": error, "message": self.to_string() }))).into_response();
        if self.is_retryable() {
            response.headers_mut().insert(RETRY_AFTER, 1.into());
        }
        response
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lock(error) => error.fmt(f),
            Self::Database(error) => error.fmt(f),
            Self::Declined => f.write_str("the card was declined"),
            Self::NoSuchOrder(id) => write!(f, "order {id} does not exist; use order 7 or 42"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_left_nothing_behind_is_to_be_sent_again() {
        for is_undone in [true, false] {
            let mut lost = Error::for_test("lost");
            if let Error::Lost { rolled_back, .. } = &mut lost {
                *rolled_back = is_undone;
            }
            let response = Failure::from(lost).into_response();
            assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(response.headers().contains_key(RETRY_AFTER), is_undone);
        }
    }
}
