//! Lets a deeply re-entered lock check its outer locks in constant time.
//!
//! Each poll of a recursive function checks the lock of every level. A check that visited all outer levels would make
//! the time of the recursion grow with the cube of its depth. Each level therefore remembers a [`Shortcut`] past the
//! outer levels that are held, until one of those levels changes. The shortcut never skips the lock that the store has
//! granted, and it only confirms that a lock is held. A check that fails there visits every level to find the reason.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use super::Parents;
use crate::{
    background::clock::Tick,
    hold::{Hold, State},
    kind::Kind,
    sync::Mutex,
};

/// A summary of the outer locks between a hold and `target`, all of which are held.
#[derive(Clone)]
pub(in crate::hold) struct Shortcut {
    /// The nearest outer lock that must be checked itself.
    pub(in crate::hold) target: Arc<Hold>,
    /// No skipped lock times out before this time.
    pub(in crate::hold) deadline: Tick,
    /// Whether one of the skipped locks ends if the granted lock is downgraded.
    has_writer: bool,
}

/// The link from a reentrant call to an outer call that is reentrant too.
pub(in crate::hold) struct DeepLink {
    pub(super) parent: Arc<Hold>,
    pub(super) root: Arc<Hold>,
    /// Counts the changes of the holds with such a link. A hold shares this counter with its inner holds.
    changes: Arc<AtomicU64>,
    /// The latest shortcut, and the value that `changes` had before it was built.
    cached: Mutex<Option<(u64, Shortcut)>>,
}

impl DeepLink {
    /// Links to `parent`, which has re-entered the lock `grandparent`.
    pub(super) fn new(parent: &Arc<Hold>, grandparent: &Arc<Hold>) -> Self {
        let (root, changes) = match parent.deep_link() {
            Some(link) => (link.root.clone(), link.changes.clone()),
            None => (grandparent.clone(), Arc::default()),
        };
        Self { parent: parent.clone(), root, changes, cached: Mutex::new(None) }
    }

    fn shortcut(&self) -> Shortcut {
        // A change after this read makes the next check build the shortcut again.
        let changes = self.changes.load(Ordering::SeqCst);
        if let Some((seen, shortcut)) = &*self.cached.lock()
            && *seen == changes
        {
            return shortcut.clone();
        }

        let parent = &self.parent;
        let shortcut = match parent.deep_link() {
            Some(link) if matches!(parent.state(), State::Held | State::Committing) => {
                let Shortcut { target, deadline, has_writer } = link.shortcut();
                Shortcut {
                    target,
                    deadline: deadline.min(parent.own_deadline()),
                    has_writer: has_writer || parent.kind() != Kind::Read,
                }
            }
            _ => Shortcut { target: parent.clone(), deadline: Tick::NEVER, has_writer: false },
        };

        *self.cached.lock() = Some((changes, shortcut.clone()));
        shortcut
    }
}

impl Hold {
    /// Returns `None` if this hold has no outer locks to skip, or if a downgrade has ended one of them.
    pub(in crate::hold) fn shortcut(&self) -> Option<Shortcut> {
        let shortcut = self.deep_link()?.shortcut();
        (!shortcut.has_writer || self.granted_kind() != Kind::Read).then_some(shortcut)
    }

    /// Discards the shortcuts that may skip this hold. Call this after the hold has ended or was released, and after
    /// its deadline has moved to an earlier time.
    pub(in crate::hold) fn discard_shortcuts(&self) {
        if let Some(link) = self.deep_link() {
            link.changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn deep_link(&self) -> Option<&DeepLink> {
        if let Parents::Deep(link) = &self.parents { Some(link) } else { None }
    }
}
