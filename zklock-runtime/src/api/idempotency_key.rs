//! The axum extractor for the `Idempotency-Key` header.

use std::{fmt, str::FromStr};

use axum::{
    extract::{FromRequestParts, OptionalFromRequestParts},
    http::request::Parts,
};

use crate::error::{Error, KEY_HEADER};

/// An axum extractor for the `Idempotency-Key` header. It implements `Display`, so a handler can
/// name it in a template, as in `key = "{account} {key}"`.
///
/// The request must have exactly one such header, with 1 to 255 printable ASCII characters that are
/// not all spaces or quotes. Any other request is rejected with [`Error::InvalidKey`] and the status 400.
/// The key is the header's exact text, including any quotes.
///
/// An `Option<IdempotencyKey>` is `None` if the header is missing. It still rejects an invalid header.
///
/// A repeat that arrives while the first request is running waits for the lock, and then gets the stored result. To
/// respond with 409 instead, set `wait = "0s"` and map [`Error::Busy`] to that status.
///
/// A test that calls a handler directly can parse a key:
///
/// ```
/// # use zklock_runtime as zklock;
/// let key: zklock::IdempotencyKey = "request-1".parse()?;
/// assert_eq!(key.as_str(), "request-1");
/// # Ok::<_, zklock::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct IdempotencyKey(String);

impl IdempotencyKey {
    const MAX_LENGTH: usize = 255;

    /// Returns the text of the key.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<S: Sync> FromRequestParts<S> for IdempotencyKey {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        from_header(parts)?.ok_or_else(|| invalid("", "the header is missing"))
    }
}

impl<S: Sync> OptionalFromRequestParts<S> for IdempotencyKey {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Option<Self>, Error> {
        from_header(parts)
    }
}

fn from_header(parts: &Parts) -> Result<Option<IdempotencyKey>, Error> {
    let mut headers = parts.headers.get_all(KEY_HEADER).iter();
    let Some(header) = headers.next() else { return Ok(None) };
    let key = String::from_utf8_lossy(header.as_bytes());
    if headers.next().is_some() {
        return Err(invalid(&key, "the header appears more than once"));
    }
    key.parse().map(Some)
}

impl FromStr for IdempotencyKey {
    type Err = Error;

    fn from_str(key: &str) -> Result<Self, Error> {
        // The header's specification puts the key in quotes, so a client without a key may send `""`.
        if key.chars().all(|c| c.is_whitespace() || matches!(c, '"' | '\'')) {
            Err(invalid(key, "it is empty or blank"))
        } else if !key.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            Err(invalid(key, "it has a character that is not printable ASCII"))
        } else if key.len() > Self::MAX_LENGTH {
            Err(invalid(key, format!("it is longer than {} characters", Self::MAX_LENGTH)))
        } else {
            Ok(Self(key.to_owned()))
        }
    }
}

fn invalid(key: &str, reason: impl Into<String>) -> Error {
    let key = key.chars().take(IdempotencyKey::MAX_LENGTH).collect();
    Error::invalid_key(key, Some(KEY_HEADER.to_owned()), reason.into())
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
