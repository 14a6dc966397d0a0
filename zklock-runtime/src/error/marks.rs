//! Remembers facts about errors whose variants have no `Cause` to store them in.
//!
//! A public variant cannot gain a field, so such a fact is a bit in a private part of the error's path.
//! Clones of the error keep the marks. A call that locks the path of an error starts without them.

use std::time::Duration;

#[cfg(feature = "sqlx")]
use super::Cause;
use super::Error;
use crate::path::LockPath;

#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// An idempotency key makes the call safe to repeat.
    Repeatable,
    /// A lock that zklock kept on a guess has caused the error.
    Guessed,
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
}
