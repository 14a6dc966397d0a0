//! Classifies errors: their kind, their path, and whether the call can be retried.

#[cfg(feature = "sqlx")]
use super::FailedAttempt;
use super::{
    Error, Topic,
    outcome::{Ending, Repeat},
};
use crate::path::LockPath;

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
    /// or an outdated snapshot. Begin the outer transaction again in that case.
    /// [`Overrun`](Self::Overrun) is not retryable, because the same call would probably exceed
    /// its `timeout` again, unless the call has `once` and only a repeat can settle its outcome.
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
        #[cfg(feature = "sqlx")]
        if FailedAttempt::with(|attempt| attempt.may_repeat_inner_call(self)) {
            return true;
        }
        self.is_retryable_alone() && !self.follows_commit()
    }

    /// Does the same as [`is_retryable`](Self::is_retryable), but ignores the enclosing calls.
    pub(crate) fn is_retryable_alone(&self) -> bool {
        let facts = self.facts();
        let has_key = facts.repeat == Some(Repeat::SafeWithKey);
        match self {
            _ if facts.repeat == Some(Repeat::Futile) => false,
            Self::Busy { .. }
            | Self::Fenced { .. }
            | Self::Deadlock { .. }
            | Self::Overloaded { .. }
            | Self::Unavailable { .. } => true,
            Self::Lost { rolled_back, .. } => *rolled_back || has_key,
            Self::NotCommitted { rolled_back: true, source, .. } => {
                !source.is_permanent() && !source.is_violation()
            }
            Self::Database { .. } if facts.ending == Some(Ending::BeforeJoin) => facts.is_conflict,
            Self::Database { source, .. } => !source.is_permanent(),
            Self::NotCommitted { .. } | Self::CommitUnknown { .. } | Self::Overrun { .. } => has_key,
            Self::TransactionEnded { .. } => facts.is_conflict,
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
            | Self::FenceTable { .. }
            | Self::Backend { .. }
            | Self::Internal { .. } => false,
        }
    }

    /// Returns a short name for the variant, such as `"busy"`, for use in logs and metrics. Unlike
    /// the messages, these names never change.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Busy { .. } => "busy",
            Self::Overrun { .. } => "overrun",
            Self::Lost { .. } => "lost",
            Self::Fenced { .. } => "fenced",
            Self::ForeignFence { .. } => "foreign fence",
            Self::NotCommitted { .. } => "not committed",
            Self::CommitUnknown { .. } => "commit unknown",
            Self::TransactionEnded { .. } => "transaction ended",
            Self::InvalidPath { .. } => "invalid path",
            Self::InvalidKey { .. } => "invalid key",
            Self::KeyReused { .. } => "key reused",
            Self::JobFailed { .. } => "job failed",
            Self::WrongKind { .. } => "wrong kind",
            Self::Deadlock { .. } => "deadlock",
            Self::NestedTransaction { .. } => "nested transaction",
            Self::NotInstalled { .. } => "not installed",
            Self::Unavailable { .. } => "unavailable",
            Self::Refused { .. } => "refused",
            Self::Closed { .. } => "closed",
            Self::Config { .. } => "config",
            Self::Backend { .. } => "backend",
            Self::FenceTable { .. } => "fence table",
            Self::Database { .. } => "database",
            Self::Overloaded { .. } => "overloaded",
            Self::Internal { .. } => "internal",
        }
    }

    /// Returns whether two failures to connect have the same class of cause. Their messages cannot be
    /// compared, because they contain durations and ports.
    pub(crate) fn has_similar_cause(&self, other: &Self) -> bool {
        let class = |error: &Self| {
            let reply = match error {
                Self::Unavailable { source: Some(cause), .. } => cause.reply(),
                _ => None,
            };
            (error.kind(), reply, error.blames_login())
        };
        class(self) == class(other)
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
    /// ```
    /// # use zklock_runtime as zklock;
    /// fn status(error: &zklock::Error) -> &'static str {
    ///     if error.may_have_committed() { "pending" } else { "failed" }
    /// }
    /// assert_eq!(status(&zklock::Error::for_test("busy")), "failed");
    /// ```
    pub fn may_have_committed(&self) -> bool {
        if self.is_about(Topic::StoredResult) {
            return true;
        }

        // Inside `retry_if`, the result describes the attempt, which does not repeat the commits of the calls around it.
        #[cfg(feature = "sqlx")]
        if FailedAttempt::with(|attempt| !attempt.would_repeat_commit(self)) {
            return self.has_unknown_outcome();
        }
        self.has_unknown_outcome() || self.follows_commit()
    }

    /// Does the same as [`may_have_committed`](Self::may_have_committed), but ignores the enclosing calls.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        match self {
            Self::Overrun { rolled_back, .. }
            | Self::Lost { rolled_back, .. }
            | Self::NotCommitted { rolled_back, .. } => !rolled_back,
            Self::TransactionEnded { .. } => !self.facts().is_conflict,
            Self::CommitUnknown { .. } | Self::FenceTable { .. } | Self::Internal { .. } => true,
            Self::Busy { .. }
            | Self::Fenced { .. }
            | Self::ForeignFence { .. }
            | Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::KeyReused { .. }
            | Self::JobFailed { .. }
            | Self::WrongKind { .. }
            | Self::Deadlock { .. }
            | Self::NestedTransaction { .. }
            | Self::NotInstalled { .. }
            | Self::Unavailable { .. }
            | Self::Refused { .. }
            | Self::Closed { .. }
            | Self::Config { .. }
            | Self::Backend { .. }
            | Self::Overloaded { .. }
            | Self::Database { .. } => false,
        }
    }

    /// Returns `true` if this error guarantees that all writes of the transaction were rolled back.
    #[cfg(feature = "sqlx")]
    pub(crate) fn is_rolled_back(&self) -> bool {
        matches!(
            self,
            Self::Overrun { rolled_back: true, .. }
                | Self::Lost { rolled_back: true, .. }
                | Self::NotCommitted { rolled_back: true, .. }
                | Self::Fenced { .. }
        )
    }

    /// Returns the lock path that this error concerns, if there is one.
    pub fn path(&self) -> Option<&LockPath> {
        match self {
            Self::Busy { path, .. }
            | Self::Overrun { path, .. }
            | Self::Lost { path, .. }
            | Self::Fenced { path, .. }
            | Self::ForeignFence { path, .. }
            | Self::NotCommitted { path, .. }
            | Self::CommitUnknown { path, .. }
            | Self::TransactionEnded { path, .. }
            | Self::KeyReused { path, .. }
            | Self::JobFailed { path, .. }
            | Self::WrongKind { path, .. }
            | Self::Deadlock { path, .. }
            | Self::NestedTransaction { path, .. }
            | Self::Overloaded { path, .. }
            | Self::Database { path, .. } => Some(path),
            Self::Refused { path, .. } | Self::Backend { path, .. } => path.as_ref(),
            Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::NotInstalled { .. }
            | Self::Unavailable { .. }
            | Self::Closed { .. }
            | Self::FenceTable { .. }
            | Self::Config { .. }
            | Self::Internal { .. } => None,
        }
    }
}
