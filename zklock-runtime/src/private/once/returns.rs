//! Chooses how a `once` call with `commit_if` stores its result, which may be a committed `Err`.
//!
//! The macro emits `(&&&Returns::<R>(..)).stored_result_of_commit_if()`. Method resolution tries the
//! traits in the order of this file.

use super::{ResultCodec, Returns, answers};
use crate::{
    call::transactional::storable::{StorableResult, StorableValue},
    transaction::{error_text, stored_error},
};

/// Applies to a `Result` whose error can be stored.
pub trait ZklockStoresErrors<R, Via> {
    /// Returns functions that store both `Ok` and `Err`.
    fn stored_result_of_commit_if(&self) -> ResultCodec<R>;
}

impl<T, E, OkVia, ErrVia> ZklockStoresErrors<Result<T, E>, (OkVia, ErrVia)> for &&Returns<Result<T, E>>
where
    Result<T, E>: StorableResult<OkVia>,
    E: StorableValue<ErrVia>,
{
    fn stored_result_of_commit_if(&self) -> ResultCodec<Result<T, E>> {
        ResultCodec {
            keep: |result| match result {
                Ok(_) => result.store(),
                Err(error) => Ok(error_text(&error.to_json()?)),
            },
            replay: |record| match stored_error(record) {
                Some(error) => E::from_json(error).map(Err),
                None => Result::restore(record),
            },
            if_equal: None,
        }
    }
}

/// Applies to any other `Result`. The macro imports this trait only if `commit_if` is known to commit
/// an `Err`.
pub trait ZklockStoresOk<R: StorableResult<Via>, Via> {
    /// Returns functions that store only `Ok`.
    #[deprecated(
        note = "`commit_if` commits an `Err`, but `once` cannot store this function's error type, so \
        such a call fails and rolls back; derive `Serialize` and `Deserialize` for the error type, or return \
        the outcome in an `Ok`"
    )]
    fn stored_result_of_commit_if(&self) -> ResultCodec<R> {
        answers()
    }
}

impl<T, E, Via> ZklockStoresOk<Result<T, E>, Via> for &Returns<Result<T, E>> where
    Result<T, E>: StorableResult<Via>
{
}

/// Applies to all remaining types.
pub trait ZklockReplays<R> {
    /// Returns the functions that a call without `commit_if` would use.
    fn stored_result_of_commit_if<Via>(&self) -> ResultCodec<R>
    where
        R: StorableResult<Via>,
    {
        answers()
    }
}

impl<R> ZklockReplays<R> for Returns<R> {}
