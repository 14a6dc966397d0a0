//! Links the error of an inner call to the transactional calls around it (G12).
//!
//! A body can return an inner call's error as its own. If a separate transaction inside that body has committed, as
//! with `requires_new`, a repeat of the enclosing call would commit that transaction again. The commit can also
//! follow the error, so the error shares a [`CallEnd`] with each enclosing call, and reads it when it is asked.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::{Error, FailedAttempt, Topic};

/// The link from an error to one enclosing call.
#[derive(Clone, Debug)]
pub(crate) struct EnclosingCall {
    /// Whether a transaction inside the call may have been committed before the error occurred.
    had_committed: bool,
    end: Arc<CallEnd>,
}

/// What a call tells the errors of its inner calls when it fails.
#[derive(Debug, Default)]
pub(crate) struct CallEnd {
    /// A transaction inside the call may have been committed.
    pub(crate) follows_commit: AtomicBool,
    /// The call has an idempotency key, and all of its writes were rolled back.
    pub(crate) is_undone_with_key: AtomicBool,
}

impl EnclosingCall {
    pub(crate) fn new(had_committed: bool, end: Arc<CallEnd>) -> Self {
        Self { had_committed, end }
    }

    /// Returns whether a repeat of this call might commit an inner transaction a second time.
    pub(super) fn forbids_repeat(&self) -> bool {
        self.had_committed || self.end.follows_commit.load(Ordering::Acquire)
    }

    pub(super) fn is_undone_with_key(&self) -> bool {
        self.end.is_undone_with_key.load(Ordering::Acquire)
    }

    /// Returns whether this call encloses the attempt that the option `retry` is judging, if there is one.
    pub(super) fn is_around_attempt(&self) -> bool {
        let is_same = |other: &Self| Arc::ptr_eq(&self.end, &other.end);
        FailedAttempt::with(|attempt| attempt.callers.iter().any(is_same))
    }
}

impl Error {
    /// Links this error to `callers`.
    pub(crate) fn inside(mut self, callers: &[EnclosingCall]) -> Self {
        if !callers.is_empty() {
            self.facts_mut().callers.extend_from_slice(callers);
        }
        self
    }

    /// Links the error of a joined call to the flag which says that the whole transaction was undone.
    pub(crate) fn in_transaction(mut self, is_undone: Arc<AtomicBool>) -> Self {
        let is_about_own_writes = match self {
            Self::Overrun { .. } | Self::Lost { .. } | Self::NotCommitted { .. } => true,
            Self::TransactionEnded { .. } => !self.is_about(Topic::EarlierCall),
            _ => false,
        };
        if is_about_own_writes {
            self.facts_mut().is_undone = Some(is_undone);
        }
        self
    }

    /// Returns whether zklock has undone the whole transaction since this joined call failed.
    pub(super) fn is_undone_by_caller(&self) -> bool {
        self.facts().is_undone.as_ref().is_some_and(|is_undone| is_undone.load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::constructors::samples;

    #[test]
    fn g12_every_variant_and_its_clones_learn_of_a_later_commit() {
        for error in samples() {
            let end = Arc::new(CallEnd::default());
            let linked = error.clone().inside(&[EnclosingCall::new(false, end.clone())]);
            let clone = linked.clone();
            assert_eq!(clone.is_retryable(), error.is_retryable(), "{clone}");
            assert_eq!(crate::is_retryable(&clone), error.is_retryable(), "{clone}");
            assert_eq!(clone.may_have_committed(), error.may_have_committed(), "{clone}");
            assert_eq!(clone.to_string(), error.to_string());

            end.follows_commit.store(true, Ordering::Release);
            for error in [linked, clone] {
                assert!(!error.is_retryable() && !crate::is_retryable(&error), "{error}");
                assert!(error.may_have_committed() && crate::may_have_committed(&error), "{error}");
            }
        }
    }
}
