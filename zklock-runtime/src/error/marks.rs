//! Remembers facts about errors whose variants have no `Cause` to store them in.
//!
//! A public variant cannot gain a field. Such an error therefore gets a copy of its path that no other
//! error shares, and this module keeps a weak reference to that copy. Clones of the error keep the mark.

use std::sync::{Arc, Weak};

use super::{Cause, Error};
use crate::{path::LockPath, sync::Mutex};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    /// An idempotency key makes the call safe to repeat.
    Repeatable,
    /// A lock that zklock kept on a guess has caused the error.
    Guessed,
    /// An enclosing call has committed a separate transaction, which its retry would repeat.
    AfterCommit,
    /// The transaction of the caller is read-only.
    ReadOnly,
}

/// The marked paths. A weak reference keeps its address from being reused.
static MARKED: Mutex<Vec<(Weak<str>, Mark)>> = Mutex::new(Vec::new());

impl Mark {
    /// Replaces `path` with a copy that has this mark, in addition to its earlier ones.
    pub(super) fn put_on(self, path: &mut LockPath) {
        let marks = [Self::Repeatable, Self::Guessed, Self::AfterCommit, Self::ReadOnly]
            .map(|mark| (mark == self || mark.is_on(path)).then_some(mark));
        *path = path.unshared();
        let mut marked = MARKED.lock();
        marked.retain(|(text, _)| text.strong_count() > 0);
        marked.extend(marks.into_iter().flatten().map(|mark| (Arc::downgrade(path.text()), mark)));
    }

    pub(super) fn is_on(self, path: &LockPath) -> bool {
        let address = Arc::as_ptr(path.text());
        MARKED.lock().iter().any(|(text, mark)| *mark == self && std::ptr::addr_eq(text.as_ptr(), address))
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
            | Self::Database { path, .. } => Mark::AfterCommit.put_on(path),
            Self::Unavailable { source, .. } => {
                let explanation = || Cause::new("an earlier nested call has committed its own transaction");
                source.get_or_insert_with(explanation).follows_commit = true;
            }
            // The other errors are never retryable.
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
