//! The return types that the attribute can store for `once`, which include axum's usual responses.
//!
//! `Replay` covers every `Result` of a serde type, so Rust allows no further implementation for
//! `Result<Json<T>, E>`. The traits here have a parameter `Via` that keeps their implementations
//! apart. Only one of them applies to any type, so the compiler infers that parameter.

use serde::{Serialize, de::DeserializeOwned};

use crate::transaction::{NotStorable, Record, Replay, keep, replay, serialize};

/// A return type that the attribute can store.
#[diagnostic::on_unimplemented(
    message = "`once` cannot store `{Self}` as the result for repeated calls",
    label = "cannot be serialized and deserialized",
    note = "return `Result<T, E>` where `T` derives `Serialize` and `Deserialize` of serde and borrows nothing; \
            `Result<(), E>` always works",
    note = "with the feature `axum`, the `Ok` value can also be `Json<T>`, `StatusCode` or `(StatusCode, Json<T>)`",
    note = "or implement `zklock::Replay` for a type of your own"
)]
pub trait StorableResult<Via>: Sized {
    /// Returns the text to store.
    fn store(&self) -> Result<String, NotStorable>;

    /// Rebuilds the result for a repeated call.
    fn restore(record: &Record) -> serde_json::Result<Self>;
}

/// A type that can be stored as the `Ok` or `Err` value of a result.
pub trait StorableValue<Via>: Sized {
    /// Returns the JSON to store, unless the value would come back changed.
    fn to_json(&self) -> Result<String, NotStorable>;

    /// Rebuilds the value from the text that `to_json` returned.
    fn from_json(json: &str) -> serde_json::Result<Self>;
}

/// Selects the implementations for types that serde supports directly.
#[derive(Debug)]
pub struct Serde;

#[diagnostic::do_not_recommend]
impl<R: Replay> StorableResult<Serde> for R {
    fn store(&self) -> Result<String, NotStorable> {
        keep(self)
    }

    fn restore(record: &Record) -> serde_json::Result<Self> {
        replay(record)
    }
}

impl<T: Serialize + DeserializeOwned> StorableValue<Serde> for T {
    fn to_json(&self) -> Result<String, NotStorable> {
        serialize(self)
    }

    fn from_json(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }
}

/// Returns the text to store for a response with `status`, given the JSON of its body.
#[cfg(feature = "axum")]
pub(crate) fn with_status(status: axum::http::StatusCode, body: &str) -> String {
    format!("[{},{body}]", status.as_str())
}

/// `Json<T>` is stored as a `T` and `StatusCode` as a `u16`, so a handler can replace a function
/// that returned those types and keep its records.
#[cfg(feature = "axum")]
mod responses {
    use axum::{Json, http::StatusCode};
    use serde::de::Error as _;

    use super::{NotStorable, Record, Serde, StorableResult, StorableValue, keep, with_status};

    /// Selects the implementations for axum's types. `Inner` selects the one for their contents.
    #[derive(Debug)]
    pub struct Axum<Inner>(Inner);

    #[diagnostic::do_not_recommend]
    impl<T: StorableValue<Axum<Inner>>, E, Inner> StorableResult<Axum<Inner>> for Result<T, E> {
        fn store(&self) -> Result<String, NotStorable> {
            match self {
                Ok(value) => value.to_json(),
                // `keep` explains why an error cannot be stored.
                Err(error) => keep(&Err::<(), _>(error)),
            }
        }

        fn restore(record: &Record) -> serde_json::Result<Self> {
            T::from_json(record.json()).map(Ok)
        }
    }

    impl<T: StorableValue<Serde>> StorableValue<Axum<Serde>> for Json<T> {
        fn to_json(&self) -> Result<String, NotStorable> {
            self.0.to_json()
        }

        fn from_json(json: &str) -> serde_json::Result<Self> {
            T::from_json(json).map(Self)
        }
    }

    impl StorableValue<Axum<Serde>> for StatusCode {
        fn to_json(&self) -> Result<String, NotStorable> {
            Ok(self.as_str().to_owned())
        }

        fn from_json(json: &str) -> serde_json::Result<Self> {
            json.parse().map_err(serde_json::Error::custom)
        }
    }

    impl<T: StorableValue<Inner>, Inner> StorableValue<Axum<Inner>> for (StatusCode, T) {
        fn to_json(&self) -> Result<String, NotStorable> {
            Ok(with_status(self.0, &self.1.to_json()?))
        }

        fn from_json(json: &str) -> serde_json::Result<Self> {
            let pair = json.strip_prefix('[').and_then(|json| json.strip_suffix(']')?.split_once(','));
            let (status, body) =
                pair.ok_or_else(|| serde_json::Error::custom("expected a status and a body"))?;
            Ok((StatusCode::from_json(status)?, T::from_json(body)?))
        }
    }
}
