//! Chooses how a `once` call with `commit_if` stores its result, which may be a committed `Err`.
//!
//! The macro emits `(&&&Returns::<R>(..)).stored_result_of_commit_if()`. Method resolution tries the
//! traits in the order of this file.

use serde::{Serialize, de::DeserializeOwned};

use super::{Answers, Replay, Returns, answers};
use crate::transaction::{keep, replay, serialize};

/// Precedes the JSON of a stored error. No JSON starts like this, so an earlier release cannot mistake
/// the error for a success.
pub(super) const ERROR: &str = "Err:";

/// Applies to a `Result` whose error can be stored.
pub trait ZklockStoresErrors<R> {
    /// Returns functions that store both `Ok` and `Err`.
    fn stored_result_of_commit_if(&self) -> Answers<R>;
}

impl<T, E> ZklockStoresErrors<Result<T, E>> for &&Returns<Result<T, E>>
where
    T: Serialize + DeserializeOwned,
    E: Serialize + DeserializeOwned,
{
    fn stored_result_of_commit_if(&self) -> Answers<Result<T, E>> {
        Answers {
            keep: |result| match result {
                Ok(_) => keep(result),
                Err(error) => Ok(format!("{ERROR}{}", serialize(error)?)),
            },
            replay: |record| match record.answer.as_deref().and_then(|answer| answer.strip_prefix(ERROR)) {
                Some(error) => serde_json::from_str(error).map(Err),
                None => replay(record),
            },
            if_equal: None,
        }
    }
}

/// Applies to any other `Result`. The macro imports this trait only if `commit_if` is known to commit
/// an `Err`.
pub trait ZklockStoresOk<R: Replay> {
    /// Returns functions that store only `Ok`.
    #[deprecated(
        note = "`commit_if` commits an `Err`, but `once` cannot store this function's error type, so \
        such a call fails and rolls back; derive `Serialize` and `Deserialize` for the error type, or return \
        the outcome in an `Ok`"
    )]
    fn stored_result_of_commit_if(&self) -> Answers<R> {
        answers()
    }
}

impl<T: Serialize + DeserializeOwned, E> ZklockStoresOk<Result<T, E>> for &Returns<Result<T, E>> {}

/// Applies to all remaining types.
pub trait ZklockReplays<R> {
    /// Returns the functions of the type's `Replay`.
    fn stored_result_of_commit_if(&self) -> Answers<R>
    where
        R: Replay,
    {
        answers()
    }
}

impl<R> ZklockReplays<R> for Returns<R> {}
