//! Converts errors into axum's responses, and into the error types that its handlers usually have.

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};

use super::{Error, Topic};
use crate::logging::log;

/// The name of the header with a request's idempotency key.
pub(crate) const KEY_HEADER: &str = "Idempotency-Key";

/// Responds with [`http_status`](Error::http_status) and an `application/problem+json` body (RFC
/// 9457). This needs the cargo feature `axum`.
///
/// ```json
/// {"type":"about:blank","title":"Locked","status":423,"detail":"..","kind":"busy","retryable":true}
/// ```
///
/// The response has the header `Retry-After: 1` if the error is [retryable](crate::is_retryable),
/// and for [`Closed`](Error::Closed), because the client's next attempt reaches another instance.
/// It describes only the failed call, so a handler that has already committed other work should
/// build its own response. Let the HTTP server drain before you call
/// [`shutdown`](crate::Locks::shutdown), so that no handler gets `Closed` between two calls.
///
/// The response contains no paths, keys, host names or messages of the database. For a status of
/// 500 or above, zklock logs the full error instead, unless it is [`Overloaded`](Error::Overloaded). The
/// error is also stored in the response's extensions, where a middleware can find it.
impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = self.report();
        let problem = serde_json::json!({
            "type": "about:blank",
            "title": status.canonical_reason(),
            "status": status.as_u16(),
            "detail": self.detail(),
            "kind": self.kind(),
            "retryable": self.may_client_retry(),
        });
        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (status, content_type, problem.to_string()).into_response();
        if self.may_client_retry() {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Lets an annotated handler return `Result<T, StatusCode>`. The status is the error's
/// [`http_status`](Error::http_status). zklock logs the same errors as for a full response.
impl From<Error> for StatusCode {
    fn from(error: Error) -> Self {
        error.report()
    }
}

/// Lets an annotated handler return `Result<T, (StatusCode, String)>`. The text is the `detail` of
/// the error's response, so it contains no paths or keys.
impl From<Error> for (StatusCode, String) {
    fn from(error: Error) -> Self {
        (error.report(), error.detail().to_owned())
    }
}

impl Error {
    /// Returns the status, and logs a server error, whose cause the client does not get to see.
    fn report(&self) -> StatusCode {
        let status = StatusCode::from_u16(self.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        // A refusal logs its own warning, once a minute instead of once for each request of a flood.
        if status.is_server_error() && !matches!(self, Self::Overloaded { .. }) {
            log!(warn: kind = self.kind(), error = %self, status = status.as_u16(), "a request failed");
        }
        status
    }

    fn may_client_retry(&self) -> bool {
        self.is_retryable() || matches!(self, Self::Closed { .. }) && !self.may_have_committed()
    }

    /// Returns the explanation for the client.
    fn detail(&self) -> &'static str {
        match self {
            Self::Busy { .. } if !self.follows_commit() => {
                "Another request is using the resource. Try again later."
            }
            Self::InvalidKey { argument: Some(argument), .. } if argument == KEY_HEADER => {
                "The request needs one Idempotency-Key header with 1 to 255 printable ASCII characters."
            }
            Self::InvalidKey { .. } => "The idempotency key is not valid.",
            Self::KeyReused { .. } => {
                "A different request with this idempotency key has already taken effect."
            }
            _ if self.is_about(Topic::StoredResult) => {
                "The request has already taken effect, but its result is not available."
            }
            _ if self.is_about(Topic::ListLength) => "A list in the request is empty or too long.",
            _ if self.is_invalid_identifier() => "An identifier in the request is not valid.",
            _ => match (self.may_client_retry(), self.may_have_committed()) {
                (true, false) => "The request could not be completed. It is safe to send it again.",
                (true, true) => {
                    "The request may have taken effect. It is safe to send it again with the same idempotency key."
                }
                (false, false) => "The request could not be completed.",
                (false, true) => {
                    "The request failed, and may have taken effect. Check its result before sending it again."
                }
            },
        }
    }
}
