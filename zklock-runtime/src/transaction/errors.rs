//! The errors that all parts of a transaction build.

use crate::{
    error::{Cause, Error},
    hold::Hold,
};

/// Returns the error for a statement that has failed before the body of the call under `hold`.
pub(crate) fn failed(hold: &Hold, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Database { path: hold.path().clone(), source: Cause::new(error) }
}

/// A state that the order of a call's steps rules out, although the types allow it. Each variant
/// says why it cannot occur.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Impossible {
    /// Only the methods that end a transaction take its connection, and nothing uses it afterwards.
    UsedAfterEnd,
    /// Only a joined call can lack an `Admission`.
    NoAdmission,
    /// A call is admitted only after an attempt, which had a grant and has got its transaction.
    AdmittedWithoutAttempt,
    /// A transaction that has begun with a `once` key has a claim on that key.
    NoClaim,
    /// A call examines its claim only once, before it stores a result.
    ClaimExaminedTwice,
    /// The generated code completes a `once` key before it clones the key's `Arc`.
    KeyAlreadyShared,
    /// An `until_commit` call on an unsupported database fails before it gets its lock.
    LockOnUnsupportedDatabase,
    /// A call that is given a transaction makes only one attempt, even with `retry`.
    TransactionGivenTwice,
}

impl Impossible {
    /// Returns the error with which the call fails, instead of panicking, if the state does occur.
    #[expect(clippy::unused_self, reason = "the public error does not name the state")]
    pub(crate) fn into_error(self) -> Error {
        Error::Closed
    }
}
