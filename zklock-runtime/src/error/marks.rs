//! Remembers facts about errors whose variants have no `Cause` to store them in.
//!
//! A public variant cannot gain a field, so such a fact is a bit in a private part of the error's path.
//! Clones of the error keep the marks. A call that locks the path of an error starts without them.

use std::time::Duration;

use super::{Cause, Error};
use crate::path::LockPath;

#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// An idempotency key makes the call safe to repeat.
    Repeatable,
    /// A lock that zklock kept on a guess has caused the error.
    Guessed,
    /// An enclosing call has committed a separate transaction, which its retry would repeat.
    AfterCommit,
    /// The transaction of the caller is read-only.
    ReadOnly,
    /// The call has `at_least`, so the holder of its lock may have finished.
    Period,
    /// The call of a job may have stored its start, although the body has not run.
    AttemptUsed,
}

impl Mark {
    pub(super) fn put_on(self, path: &mut LockPath) {
        path.add_marks(1 << self as u8);
    }

    pub(super) fn is_on(self, path: &LockPath) -> bool {
        path.marks() & (1 << self as u8) != 0
    }
}

impl Error {
    /// Records that an enclosing call cannot be repeated, because a part of its work may be committed.
    pub(crate) fn after_inner_commit(mut self) -> Self {
        match &mut self {
            Self::Busy { path, .. }
            | Self::Overrun { path, .. }
            | Self::Lost { path, .. }
            | Self::Fenced { path }
            | Self::NotCommitted { path, .. }
            | Self::CommitUnknown { path, .. }
            | Self::TransactionEnded { path, .. }
            | Self::Deadlock { path, .. }
            | Self::ForeignFence { path, .. }
            | Self::KeyReused { path, .. }
            | Self::JobFailed { path, .. }
            | Self::WrongKind { path, .. }
            | Self::NestedTransaction { path, .. }
            | Self::Refused { path: Some(path), .. }
            | Self::Backend { path: Some(path), .. }
            | Self::Overloaded { path, .. }
            | Self::Database { path, .. } => Mark::AfterCommit.put_on(path),
            Self::Unavailable { source, .. } => {
                let explanation = || Cause::new("an earlier nested call has committed its own transaction");
                source.get_or_insert_with(explanation).follows_commit = true;
            }
            // The other errors have no room for a mark, and are never retryable.
            _ => {}
        }
        self
    }

    /// Returns whether [`after_inner_commit`](Self::after_inner_commit) has marked this error.
    pub(super) fn follows_commit(&self) -> bool {
        match self {
            Self::Unavailable { source, .. } => source.as_ref().is_some_and(|source| source.follows_commit),
            _ => self.path().is_some_and(|path| Mark::AfterCommit.is_on(path)),
        }
    }

    /// Makes the error permanent if it says that the caller's transaction is read-only. A retry helps only
    /// with zklock's own transactions, because zklock replaces a connection that leads to a standby.
    #[cfg(feature = "sqlx")]
    pub(crate) fn in_callers_transaction(mut self) -> Self {
        if let Self::Database { path, source } = &mut self
            && source.inner().downcast_ref().is_some_and(super::code::is_read_only_transaction)
        {
            Mark::ReadOnly.put_on(path);
        }
        self
    }

    /// Returns the error for a statement of any library that `source` says was in a read-only transaction.
    #[cfg(feature = "sqlx")]
    pub(crate) fn read_only_transaction(mut path: LockPath, source: Cause) -> Self {
        Mark::ReadOnly.put_on(&mut path);
        Self::Database { path, source }
    }

    /// Makes the message of `Busy` explain the minimum period, if the call has one.
    pub(crate) fn with_period(mut self, period: Option<Duration>) -> Self {
        if period.is_some_and(|period| !period.is_zero())
            && let Self::Busy { path, .. } = &mut self
        {
            Mark::Period.put_on(path);
        }
        self
    }

    /// Makes the message of `Lost` say that the call may have used one of its job's attempts.
    pub(crate) fn with_used_attempt(mut self) -> Self {
        if let Self::Lost { path, .. } = &mut self {
            Mark::AttemptUsed.put_on(path);
        }
        self
    }

    /// Makes the message name `until_commit = false`, if the lock at fault is kept on a guess.
    pub(crate) fn with_guess(mut self, is_guessed: bool) -> Self {
        if is_guessed
            && let Self::Overrun { path, .. }
            | Self::Lost { path, .. }
            | Self::Deadlock { path, .. }
            | Self::WrongKind { path, .. } = &mut self
        {
            Mark::Guessed.put_on(path);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::path::list::Paths;

    #[test]
    fn a_mark_stays_with_its_error_and_does_not_change_the_path() {
        let path = LockPath::new("/a").unwrap();
        let error = Error::WrongKind { path: path.clone(), found: String::new() }.with_guess(true).clone();
        let mut marked = error.path().unwrap().clone();
        Mark::Repeatable.put_on(&mut marked);
        assert!(Mark::Guessed.is_on(&marked) && Mark::Repeatable.is_on(&marked));
        assert!(!Mark::Repeatable.is_on(error.path().unwrap()) && !Mark::Guessed.is_on(&path));
        assert!(marked.cmp(&path).is_eq() && HashSet::from([path]).contains(&marked));
        assert_eq!(format!("{marked} {marked:?}"), r#"/a LockPath("/a")"#);
        assert_eq!(size_of::<LockPath>(), size_of::<&str>());
    }

    #[test]
    fn a_call_on_the_path_of_an_error_does_not_inherit_its_marks() {
        let error = Error::Fenced { path: LockPath::new("/a").unwrap() }.after_inner_commit();
        assert!(error.follows_commit());
        let path = || error.path().unwrap().clone();
        for paths in [Paths::from(path()), Paths::new([Ok(path())]).unwrap()] {
            assert!(!Error::Fenced { path: paths.first().clone() }.follows_commit());
        }
    }

    #[test]
    fn g12_an_outage_after_an_inner_commit_forbids_a_retry_of_the_outer_call() {
        for source in [None, Some(Cause::new("connection refused"))] {
            let error = Error::Unavailable { servers: String::new(), waited: Duration::ZERO, source };
            assert!(crate::is_retryable(&error) && !error.may_have_committed());

            let error = error.after_inner_commit();
            assert!(!crate::is_retryable(&error) && error.may_have_committed());
        }
    }
}
