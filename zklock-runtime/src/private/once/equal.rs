//! Compares a `once` result with its restored copy by its own `PartialEq`, if its type has one.
//!
//! The macro calls `equal_value` and `equal_error` on `&&Returns::<R>(..)`. Method resolution falls back
//! on [`ZklockCannotCompare`] for a type without `PartialEq`. The parameter `Via` keeps the
//! implementations apart, as it does for `StorableResult`.

#[cfg(feature = "axum")]
use axum::{Json, http::StatusCode};
use serde::{Serialize, de::DeserializeOwned};

use super::{Replay, ResultCodec, Returns};
#[cfg(feature = "axum")]
use crate::call::transactional::storable::with_status;
use crate::{
    call::transactional::{once::IfEqual, storable::Serde},
    transaction::{NotStorable, error_text, json_if_equal},
};

/// Lets `if_equal` decide about each result that it can compare.
pub fn with_equality<R>(mut codec: ResultCodec<R>, if_equal: [IfEqual<R>; 2]) -> ResultCodec<R> {
    codec.if_equal = Some(if_equal);
    codec
}

/// Applies to a result whose stored value can be compared.
pub trait ZklockComparesValue<R, Via> {
    /// Returns a function that compares the stored value.
    fn equal_value(&self) -> IfEqual<R>;
}

impl<R: Replay<Kept: PartialEq>> ZklockComparesValue<R, Serde> for &Returns<R> {
    fn equal_value(&self) -> IfEqual<R> {
        |result| result.kept().map(json_if_equal)
    }
}

#[cfg(feature = "axum")]
impl<T: Comparable<Json<Via>>, E, Via> ZklockComparesValue<Result<T, E>, Json<Via>>
    for &Returns<Result<T, E>>
{
    fn equal_value(&self) -> IfEqual<Result<T, E>> {
        |result| result.as_ref().ok().map(T::json_if_equal)
    }
}

/// Applies to a `Result` whose error can be stored and compared.
pub trait ZklockComparesError<R, Via> {
    /// Returns a function that compares an error which `commit_if` commits.
    fn equal_error(&self) -> IfEqual<R>;
}

impl<T, E: Comparable<Via>, Via> ZklockComparesError<Result<T, E>, Via> for &Returns<Result<T, E>> {
    fn equal_error(&self) -> IfEqual<Result<T, E>> {
        |result| Some(result.as_ref().err()?.json_if_equal().map(|json| error_text(&json)))
    }
}

/// Applies to all remaining types.
pub trait ZklockCannotCompare<R> {
    /// Returns a function that compares no value.
    fn equal_value(&self) -> IfEqual<R> {
        |_| None
    }

    /// Returns a function that compares no error.
    fn equal_error(&self) -> IfEqual<R> {
        |_| None
    }
}

impl<R> ZklockCannotCompare<R> for Returns<R> {}

/// A `StorableValue` whose contents have `PartialEq`.
pub trait Comparable<Via> {
    /// Returns the JSON to store, unless the restored copy would differ.
    fn json_if_equal(&self) -> Result<String, NotStorable>;
}

impl<T: Serialize + DeserializeOwned + PartialEq> Comparable<Serde> for T {
    fn json_if_equal(&self) -> Result<String, NotStorable> {
        json_if_equal(self)
    }
}

#[cfg(feature = "axum")]
impl<T: Comparable<Serde>> Comparable<Json<Serde>> for Json<T> {
    fn json_if_equal(&self) -> Result<String, NotStorable> {
        self.0.json_if_equal()
    }
}

#[cfg(feature = "axum")]
impl<T: Comparable<Via>, Via> Comparable<Json<Via>> for (StatusCode, T) {
    fn json_if_equal(&self) -> Result<String, NotStorable> {
        Ok(with_status(self.0, &self.1.json_if_equal()?))
    }
}
