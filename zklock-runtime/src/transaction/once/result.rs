//! Serializes the result of a `once` call, and replays it for repeated calls.

use serde::{Serialize, de::DeserializeOwned};

use super::round_trip::{self, NotStorable};
use crate::{collect, transaction::driver::records::Record};

/// A return type that a `once` call can store, so that a repeated call gets the first call's
/// result.
///
/// If `commit_if` commits an `Err`, zklock stores and repeats that error, provided that its type implements
/// `Serialize` and `Deserialize`. Otherwise the call fails with `Error::Config` and rolls back. So does a call whose
/// value would come back changed from JSON, such as `Some(())`, NaN, or a struct with `#[serde(skip_deserializing)]`
/// on a field.
///
/// This trait is implemented for every `Result<T, E>` where `T` implements serde's `Serialize` and
/// `Deserialize`. `Result<(), E>` always works, and has no value to store. If your own type
/// implements [`Commits`](crate::Commits), implement this trait for it too:
///
/// ```
/// # use zklock_runtime as zklock;
/// use serde::{Deserialize, Serialize};
/// use zklock::{Commits, Replay};
///
/// #[derive(Clone, Serialize, Deserialize)]
/// enum Answer {
///     Paid(u64),
///     TryLater,
/// }
///
/// impl Commits for Answer {
///     fn commits(&self) -> bool {
///         matches!(self, Self::Paid(_))
///     }
/// }
///
/// impl Replay for Answer {
///     type Kept = Self;
///
///     fn kept(&self) -> Option<&Self> {
///         Some(self)
///     }
///
///     fn replay(kept: Self) -> Self {
///         kept
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`once` cannot store `{Self}` as the result for repeated calls",
    label = "cannot be serialized and deserialized",
    note = "return `Result<T, E>` where `T` derives `Serialize` and `Deserialize` of serde and borrows nothing; \
            `Result<(), E>` always works",
    note = "or implement `zklock::Replay` for a type of your own"
)]
pub trait Replay: Sized {
    /// The value that is stored, as JSON.
    type Kept: Serialize + DeserializeOwned;

    /// Returns the value to store for a result that is about to be committed. Return `None` if this
    /// result cannot be replayed; the call then fails and its transaction is rolled back.
    fn kept(&self) -> Option<&Self::Kept>;

    /// Rebuilds the result from the stored value, for a repeated call.
    fn replay(kept: Self::Kept) -> Self;
}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned, E> Replay for Result<T, E> {
    type Kept = T;

    fn kept(&self) -> Option<&T> {
        self.as_ref().ok()
    }

    fn replay(kept: T) -> Self {
        Ok(kept)
    }
}

/// Precedes the JSON of a stored error. No JSON starts like this, so a reader cannot mistake the error
/// for a success.
const ERROR: &str = "Err:";

/// Returns the text to store for an `Err` that `commit_if` commits, given the JSON of the error.
pub(crate) fn error_text(json: &str) -> String {
    format!("{ERROR}{json}")
}

/// Returns the JSON of the error that `record` stores, or `None` if it stores no error.
pub(crate) fn stored_error(record: &Record) -> Option<&str> {
    record.answer.as_deref()?.strip_prefix(ERROR)
}

/// Serializes a result to JSON. It also deserializes the JSON once and compares the two values, so
/// that the first call fails if a repeat would get no result or a different one.
pub(crate) fn keep<R: Replay>(answer: &R) -> Result<String, NotStorable> {
    let Some(kept) = answer.kept() else {
        return Err(NotStorable(
            "the call is set to commit, but there is no result to store: the function returned an `Err`, \
             or a value for which `Replay::kept` returns `None`. To commit an `Err` with `commit_if`, derive \
             `Serialize` and `Deserialize` for the error type"
                .to_owned(),
        ));
    };
    serialize(kept)
}

/// Does the same as [`keep`] for the value that is stored.
pub(crate) fn serialize<T: Serialize + DeserializeOwned>(kept: &T) -> Result<String, NotStorable> {
    let text = collect::json(kept).map_err(NotStorable)?;
    round_trip::check(kept, || serde_json::from_str::<T>(&text))?;
    Ok(text)
}

/// Does the same as [`serialize`], but lets the type's `PartialEq` decide whether the value has changed. That also
/// covers the fields that serde skips.
pub(crate) fn json_if_equal<T>(value: &T) -> Result<String, NotStorable>
where
    T: Serialize + DeserializeOwned + PartialEq,
{
    let text = collect::json(value).map_err(NotStorable)?;
    if serde_json::from_str::<T>(&text)? == *value {
        return Ok(text);
    }
    Err(NotStorable(
        "the value would come back changed from JSON, according to its `PartialEq`. Look for a field with \
         `#[serde(skip)]` or `skip_deserializing`, a number or time that is rounded, an untagged enum whose \
         variants overlap, or `Some` of a value that JSON writes as `null`, such as `Some(())`"
            .to_owned(),
    ))
}

pub(crate) fn replay<R: Replay>(record: &Record) -> Result<R, serde_json::Error> {
    serde_json::from_str(record.json()).map(R::replay)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn again<T: Serialize + DeserializeOwned>(value: T) -> Result<T, NotStorable> {
        let answer: Result<T, ()> = Ok(value);
        let answer = Some(keep(&answer)?);
        let record = Record {
            function: String::new(),
            parameters: None,
            path: String::new(),
            answer,
            is_expired: false,
        };
        Ok(replay::<Result<T, ()>>(&record)?.unwrap())
    }

    #[test]
    fn g14_a_result_round_trips() {
        assert_eq!(again(()).unwrap(), ());
        assert_eq!(again("a\0b\u{1f600}\"".to_owned()).unwrap(), "a\0b\u{1f600}\"");
        assert_eq!(again(u64::MAX).unwrap(), u64::MAX);
        assert_eq!(again(i128::MIN).unwrap(), i128::MIN);
        assert_eq!(again(Some(7)).unwrap(), Some(7));
        assert_eq!(again(None::<u8>).unwrap(), None);
        assert_eq!(again(vec![None, Some(1)]).unwrap(), [None, Some(1)]);
        assert_eq!(again(BTreeMap::from([(7, 'a')])).unwrap(), BTreeMap::from([(7, 'a')]));
    }

    #[test]
    fn g14_floats_are_exact() {
        // A fast but inexact float parser gets the last bit of the second value wrong.
        for value in [0.1, 51.248_178_375_194_46, f64::MIN_POSITIVE, f64::MAX, 5e-324, -0.0] {
            assert_eq!(again(value).unwrap().to_bits(), value.to_bits(), "{value}");
        }
        let mut bits = 1_u64;
        for _ in 0..20_000 {
            bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let value = f64::from_bits(bits);
            if value.is_finite() {
                assert_eq!(again(value).unwrap().to_bits(), bits, "{value}");
            }
        }
    }

    #[test]
    fn g14_a_result_that_would_not_round_trip_is_refused() {
        assert!(again(Some(())).is_err());
        assert!(again(Some(None::<u8>)).is_err());
        assert!(again(vec![(1, Some(Some(())))]).is_err());
        assert!(again(Some(f64::NAN)).is_err());
        assert!(again(f64::INFINITY).is_err());
        assert!(again(BTreeMap::from([((1, 2), 3)])).is_err());
        let failed: Result<(), &str> = Err("committed all the same");
        assert!(keep(&failed).is_err());
    }
}
