//! Decides whether a failed call may have committed, and whether it is safe to repeat (G12).
//!
//! This file has all rules for an error of zklock. They use three kinds of fact, which other files only record:
//!
//! 1. The variant, its source and its `outcome` describe the failed call alone. [`Error::retry_safety`] has one row
//!    for each case.
//! 2. The `callers` are the transactional calls around the failed one, which can pass its error on. If one of them
//!    has committed a separate transaction, the error may have committed too, and is not retryable. If one of them has
//!    undone the transaction that the failed call had joined, the error has committed nothing.
//! 3. While the option `retry` judges a body's error, its `attempt` says which of those callers are not repeated,
//!    and whether a key covers a failover.
//!
//! `retry` finds an error of zklock among the sources of any other error. `call::retry` adds what a call has
//! learned across its attempts.

use super::{
    EnclosingCall, Error, FailedAttempt, Topic,
    facts::{Ending, Repeat},
};

/// What an error says about its call.
#[derive(Clone, Copy)]
pub(super) struct RetrySafety {
    pub(super) is_retryable: bool,
    pub(super) may_have_committed: bool,
}

impl Error {
    /// Returns `true` if it is safe to repeat the call and a later attempt may succeed.
    ///
    /// A retry is safe if the call is known to have written nothing to the database. For a call with
    /// `once`, it is also safe if the outcome is unknown, because the record of the key shows the
    /// retry whether the first attempt committed. That does not apply if zklock has seen a sign that
    /// the body committed a part of its work: the body ended the transaction, a nested call had its
    /// own transaction, or the body may have written to a non-transactional table.
    ///
    /// [`NotCommitted`](Self::NotCommitted) is not retryable if a deferred constraint or trigger
    /// rejected the data, if the body ignored the error of a statement, or if a privilege is missing.
    /// [`TransactionEnded`](Self::TransactionEnded) is retryable only if a nested call ran into a deadlock
    /// or another conflict. Begin the outer transaction again in that case.
    /// [`Overrun`](Self::Overrun) is retryable only for a call with `once`, whose client repeats the request until
    /// it has a result. That includes the overrun of an inner call, once zklock has rolled back both calls.
    /// [`Database`](Self::Database) is not retryable if the pool has been
    /// closed, if the database rejected the credentials, if a privilege is missing, or if the
    /// transaction that the call was given is read-only or has ended without a conflict. While zklock
    /// reconnects in the background, a call gets [`Unavailable`](Self::Unavailable), which is retryable
    /// regardless of its cause.
    ///
    /// The result describes only the database. The body may have run before [`Lost`](Self::Lost) or
    /// [`NotCommitted`](Self::NotCommitted), and emails or requests that it sent are not undone.
    ///
    /// A body can pass on the error of a nested call as its own. Such an error is therefore not retryable once a
    /// transactional call around it has committed something, as with `requires_new`. The function
    /// [`is_retryable`](crate::is_retryable) gives the same result, and also accepts errors of other types.
    /// The error learns of a later commit only while it is an `Error`, so convert it to a response after the outer
    /// call has returned.
    ///
    /// zklock cannot ask an unreachable MariaDB or MySQL server for non-transactional tables, and does not ask in an
    /// `unfenced` call. The error is then retryable. The option `retry` asks before it runs the body again, but
    /// **a repeat by your own code or by a client writes to such a table a second time.**
    ///
    /// Retry only a few times, with a pause between attempts, because zklock cannot recognize every
    /// permanent cause. After
    /// [`Deadlock`](Self::Deadlock), release the outer lock before you retry, because the other
    /// call in the cycle is waiting for it.
    pub fn is_retryable(&self) -> bool {
        !self.would_repeat_commit() && (self.is_retryable_alone() || self.is_covered_by_attempt())
    }

    /// Returns `true` if the failed call may have committed some or all of its writes. Do not tell a
    /// customer that a payment has failed in that case, but that its result is not known yet. For an
    /// error of another type, use the function [`may_have_committed`](crate::may_have_committed).
    ///
    /// This is independent of [`is_retryable`](Self::is_retryable). With `once`, a call whose COMMIT got no
    /// reply may have committed, and is still safe to repeat with the same key.
    ///
    /// The result describes the call that has produced the error. **If a body passes on the error of a nested
    /// call, `false` does not prove that the body's other steps have committed nothing.** zklock includes the
    /// commit of a `requires_new` call in that body, whether it came before or after the error. The finished
    /// steps of a function without a transaction never count.
    ///
    /// The error of a joined call returns `false` once zklock has rolled back the whole transaction, even if its field
    /// `rolled_back` says that the call could not confirm a rollback by itself.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// fn status(error: &zklock::Error) -> &'static str {
    ///     if error.may_have_committed() { "pending" } else { "failed" }
    /// }
    /// assert_eq!(status(&zklock::Error::for_test("busy")), "failed");
    /// ```
    pub fn may_have_committed(&self) -> bool {
        self.is_about(Topic::StoredResult) || self.has_unknown_outcome() || self.would_repeat_commit()
    }

    /// Does the same as [`is_retryable`](Self::is_retryable), but ignores the enclosing calls.
    pub(crate) fn is_retryable_alone(&self) -> bool {
        self.retry_safety().is_retryable
    }

    /// Does the same as [`may_have_committed`](Self::may_have_committed), but ignores the enclosing calls.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        self.retry_safety().may_have_committed
    }

    /// Judges the failed call alone. The match lists every variant, so that a new one cannot get a default.
    fn retry_safety(&self) -> RetrySafety {
        let facts = self.facts();
        let has_key = facts.repeat == Some(Repeat::SafeWithKey);
        let is_undone = self.is_undone_by_caller();

        let (is_retryable, may_have_committed) = match self {
            Self::Busy { .. }
            | Self::Fenced { .. }
            | Self::Deadlock { .. }
            | Self::Overloaded { .. }
            | Self::Unavailable { .. } => (true, false),
            Self::Lost { rolled_back, .. } => (*rolled_back || is_undone || has_key, !rolled_back),
            Self::Overrun { rolled_back, .. } if *rolled_back || is_undone => {
                let has_key = has_key || facts.callers.iter().any(EnclosingCall::is_undone_with_key);
                // The option `retry` repeats no overrun, even if the body has passed it on from an inner call.
                (has_key && !FailedAttempt::with(|_| true), false)
            }
            Self::NotCommitted { rolled_back, source, .. } if *rolled_back || is_undone => {
                (!source.is_permanent() && !source.is_violation(), false)
            }
            Self::Overrun { .. } | Self::NotCommitted { .. } | Self::CommitUnknown { .. } => (has_key, true),
            Self::Database { .. } if facts.ending == Some(Ending::BeforeJoin) => (facts.is_conflict, false),
            Self::Database { source, .. } => (!source.is_permanent(), false),
            Self::TransactionEnded { .. } => (facts.is_conflict, !facts.is_conflict),
            Self::FenceTable { .. } | Self::Internal { .. } => (false, true),
            Self::ForeignFence { .. }
            | Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::KeyReused { .. }
            | Self::JobFailed { .. }
            | Self::WrongKind { .. }
            | Self::NestedTransaction { .. }
            | Self::NotInstalled { .. }
            | Self::Refused { .. }
            | Self::Closed { .. }
            | Self::Config { .. }
            | Self::Backend { .. } => (false, false),
        };
        RetrySafety {
            is_retryable: is_retryable && facts.repeat != Some(Repeat::Futile),
            may_have_committed: may_have_committed && !is_undone,
        }
    }

    /// Returns whether a repeat of an enclosing call might commit an inner transaction a second time.
    pub(super) fn follows_commit(&self) -> bool {
        self.facts().callers.iter().any(EnclosingCall::forbids_repeat)
    }

    /// Does the same as [`follows_commit`](Self::follows_commit). Inside `retry_if`, the result describes the
    /// attempt, which does not repeat the commits of the calls around it.
    fn would_repeat_commit(&self) -> bool {
        self.facts().callers.iter().any(|caller| caller.forbids_repeat() && !caller.is_around_attempt())
    }

    /// Returns whether this error of an inner call reports a failover under the attempt that is being judged. A
    /// joined call cannot confirm its rollback on a broken connection, but the key of that attempt covers it.
    fn is_covered_by_attempt(&self) -> bool {
        match self {
            Self::NotCommitted { source, .. } | Self::TransactionEnded { source, .. } => {
                FailedAttempt::with(|attempt| attempt.has_broken_in_failover(source.inner()))
            }
            _ => false,
        }
    }

    /// Returns whether the option `retry` repeats an attempt that has failed with this error, if that is safe.
    ///
    /// `wait` already covers a busy lock and an outage. A deadlock lasts until the caller releases its own
    /// locks, and an overrun has used up the time that the caller was willing to spend. Repeating a refused
    /// call would keep it in memory, which `max_calls` must prevent.
    pub(crate) fn is_worth_another_attempt(&self) -> bool {
        match self {
            Self::Busy { .. }
            | Self::Unavailable { .. }
            | Self::Deadlock { .. }
            | Self::Overrun { .. }
            | Self::Overloaded { .. } => false,
            _ => self.is_retryable_alone(),
        }
    }

    /// Returns `true` if this error guarantees that all writes of the transaction were rolled back.
    pub(crate) fn is_rolled_back(&self) -> bool {
        matches!(
            self,
            Self::Overrun { rolled_back: true, .. }
                | Self::Lost { rolled_back: true, .. }
                | Self::NotCommitted { rolled_back: true, .. }
                | Self::Fenced { .. }
        )
    }
}
