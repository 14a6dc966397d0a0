//! Accepts a `once` result that serializes differently after a JSON round trip, but still equals the
//! original by its own `PartialEq`.
//!
//! The macro calls `equal_value` and `equal_error` on `&&Returns::<R>(..)`. Method resolution falls back
//! on [`ZklockCannotCompare`] for a type without `PartialEq`.

#[cfg(feature = "axum")]
use axum::{Json, http::StatusCode};
use serde::{Serialize, de::DeserializeOwned};

use super::{Replay, ResultCodec, Returns};
#[cfg(feature = "axum")]
use crate::call::transactional::storable::with_status;
use crate::{
    call::transactional::once::IfEqual,
    transaction::{error_text, json_if_equal},
};

/// Makes `codec` store each result that one of `if_equal` accepts.
pub fn or_equal<R>(mut codec: ResultCodec<R>, if_equal: [IfEqual<R>; 2]) -> ResultCodec<R> {
    codec.if_equal = Some(if_equal);
    codec
}

/// Applies to a result whose stored value can be compared. `Via` only keeps the implementations from
/// overlapping.
pub trait ZklockComparesValue<R, Via = ()> {
    /// Returns a function that compares the stored value.
    fn equal_value(&self) -> IfEqual<R>;
}

impl<R: Replay<Kept: PartialEq>> ZklockComparesValue<R> for &Returns<R> {
    fn equal_value(&self) -> IfEqual<R> {
        |result| json_if_equal(result.kept()?)
    }
}

#[cfg(feature = "axum")]
impl<T, E> ZklockComparesValue<Result<Json<T>, E>, Json<()>> for &Returns<Result<Json<T>, E>>
where
    T: Serialize + DeserializeOwned + PartialEq,
{
    fn equal_value(&self) -> IfEqual<Result<Json<T>, E>> {
        |result| json_if_equal(&result.as_ref().ok()?.0)
    }
}

#[cfg(feature = "axum")]
impl<T, E> ZklockComparesValue<Result<(StatusCode, Json<T>), E>, Json<()>>
    for &Returns<Result<(StatusCode, Json<T>), E>>
where
    T: Serialize + DeserializeOwned + PartialEq,
{
    fn equal_value(&self) -> IfEqual<Result<(StatusCode, Json<T>), E>> {
        |result| {
            let (status, Json(body)) = result.as_ref().ok()?;
            Some(with_status(*status, &json_if_equal(body)?))
        }
    }
}

/// Applies to a `Result` whose error can be stored and compared.
pub trait ZklockComparesError<R> {
    /// Returns a function that compares an error which `commit_if` commits.
    fn equal_error(&self) -> IfEqual<R>;
}

impl<T, E> ZklockComparesError<Result<T, E>> for &Returns<Result<T, E>>
where
    T: Serialize + DeserializeOwned,
    E: Serialize + DeserializeOwned + PartialEq,
{
    fn equal_error(&self) -> IfEqual<Result<T, E>> {
        |result| Some(error_text(&json_if_equal(result.as_ref().err()?)?))
    }
}

/// Applies to all remaining types.
pub trait ZklockCannotCompare<R> {
    /// Returns a function that accepts no value.
    fn equal_value(&self) -> IfEqual<R> {
        |_| None
    }

    /// Returns a function that accepts no error.
    fn equal_error(&self) -> IfEqual<R> {
        |_| None
    }
}

impl<R> ZklockCannotCompare<R> for Returns<R> {}
