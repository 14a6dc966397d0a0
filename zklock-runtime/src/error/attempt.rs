//! Lets `retry_safety` and [`is_retryable`](super::is_retryable) use what the option `retry` knows about a failed attempt.
//!
//! The facts cannot be an argument, because a function that the user has named with `retry_if` calls
//! `is_retryable` too. They only decide whether another attempt may succeed. `call::retry` has already decided
//! that it is safe.

use std::{cell::Cell, error::Error as StdError, iter::successors};

use super::{EnclosingCall, failover};

/// An attempt whose body has returned an error.
pub(crate) struct FailedAttempt {
    /// The calls around the one that has `retry`. Another attempt does not repeat their commits.
    pub(super) callers: Vec<EnclosingCall>,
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
    pub(crate) fn new(callers: Vec<EnclosingCall>, has_key: bool, is_disconnected: bool) -> Self {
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

    /// Returns whether the attempt's connection has failed, and a failover explains `cause` or one of its sources.
    pub(super) fn has_broken_in_failover(&self, cause: &(dyn StdError + 'static)) -> bool {
        self.is_disconnected
            && successors(Some(cause), |&error| error.source()).any(|error| self.is_failover(error))
    }
}
