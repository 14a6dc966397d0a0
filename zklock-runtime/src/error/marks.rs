//! Remembers facts about errors whose variants have no `Cause` to store them in.
//!
//! A public variant cannot gain a field. Such an error therefore gets a copy of its path that no other
//! error shares, and this module keeps a weak reference to that copy. Clones of the error keep the mark.

use std::sync::{Arc, Weak};

use super::Error;
use crate::{path::LockPath, sync::Mutex};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    /// An idempotency key makes the call safe to repeat.
    Repeatable,
    /// A lock that zklock kept on a guess has caused the error.
    Guessed,
}

/// The marked paths. A weak reference keeps its address from being reused.
static MARKED: Mutex<Vec<(Weak<str>, Mark)>> = Mutex::new(Vec::new());

impl Mark {
    /// Replaces `path` with a copy that has this mark, in addition to its earlier ones.
    pub(super) fn put_on(self, path: &mut LockPath) {
        let marks =
            [Self::Repeatable, Self::Guessed].map(|mark| (mark == self || mark.is_on(path)).then_some(mark));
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
