//! Lets [`is_retryable`](super::is_retryable) use what the option `retry` knows about a failed attempt.
//!
//! The facts cannot be an argument, because a function that the user has named with `retry_if` calls
//! `is_retryable` too. They only decide whether another attempt may succeed. `call::retry` has already decided
//! that it is safe.

use std::{cell::Cell, error::Error as StdError, iter::successors};

use super::{Caller, Error, failover};

/// An attempt whose body has returned an error.
pub(crate) struct FailedAttempt {
    /// The calls around the one that has `retry`. Another attempt does not repeat their commits.
    callers: Vec<Caller>,
    /// Whether the call has an idempotency key.
    has_key: bool,
    /// Whether the connection of the attempt's transaction has failed.
    is_disconnected: bool,
    /// Set if the search has met an error of zklock that is retryable without the facts of this attempt.
    has_retryable_error: Cell<bool>,
}

tokio::task_local! {
    /// Set inside [`FailedAttempt::judge`].
    static ATTEMPT: FailedAttempt;
}

impl FailedAttempt {
    pub(crate) fn new(callers: Vec<Caller>, has_key: bool, is_disconnected: bool) -> Self {
        Self { callers, has_key, is_disconnected, has_retryable_error: Cell::new(false) }
    }

    /// Runs `cause`, which describes the body's error if that error is retryable. Also returns whether it is an error
    /// of zklock that the caller would find retryable too.
    pub(crate) fn judge(self, cause: &mut dyn FnMut() -> Option<String>) -> (Option<String>, bool) {
        ATTEMPT.sync_scope(self, || (cause(), Self::with(|attempt| attempt.has_retryable_error.get())))
    }

    /// Tells the attempt that is being judged, if any, that the search has met a retryable error of zklock.
    pub(super) fn note_retryable_error() {
        let _ = ATTEMPT.try_with(|attempt| attempt.has_retryable_error.set(true));
    }

    /// Asks `question` about the attempt that is being judged. Returns `false` if there is none.
    pub(super) fn with(question: impl FnOnce(&Self) -> bool) -> bool {
        ATTEMPT.try_with(question).unwrap_or(false)
    }

    /// Returns whether a failover explains `error`, which is the body's error or one of its sources.
    pub(super) fn is_failover(&self, error: &(dyn StdError + 'static)) -> bool {
        self.has_key
            && (failover::is_demotion(error) || self.is_disconnected && failover::is_disconnect(error))
    }

    /// Returns whether `error` follows a commit inside this attempt, as opposed to one in the calls around it.
    pub(super) fn would_repeat_commit(&self, error: &Error) -> bool {
        let is_around = |caller: &Caller| self.callers.iter().any(|around| around.is_same_call(caller));
        error.facts().callers.iter().any(|caller| caller.forbids_repeat() && !is_around(caller))
    }

    /// Returns whether another attempt may cure `error`, which the body has got from an inner call.
    pub(super) fn may_repeat_inner_call(&self, error: &Error) -> bool {
        if self.would_repeat_commit(error) {
            return false;
        }

        match error {
            _ if error.is_retryable_alone() => true,
            // A joined call cannot confirm its rollback on a broken connection, but the key of this call covers it.
            Error::NotCommitted { source, .. } | Error::TransactionEnded { source, .. }
                if self.is_disconnected =>
            {
                let first: &(dyn StdError + 'static) = source.inner();
                successors(Some(first), |&error| error.source()).any(|error| self.is_failover(error))
            }
            _ => false,
        }
    }
}
