//! Keeps a granted lock from being taken away while a COMMIT is in flight, because a COMMIT cannot
//! be recalled.

use std::sync::Arc;

use super::{
    Hold,
    life::{DeferredEnd, Life, Requires},
};
use crate::error::LostReason;

impl Hold {
    /// Returns the locks that must still be held when this call's transaction commits: the call's
    /// own lock, and the locks of all inner calls that wrote in the same transaction.
    pub(crate) fn under_commit(self: &Arc<Self>) -> Vec<Arc<Self>> {
        let slot = self.slot.lock();
        let joined = slot.work.iter().flat_map(|work| &work.joined).map(|(_, hold)| hold);
        std::iter::once(self).chain(joined).cloned().collect()
    }

    /// Returns `Ok` if a COMMIT may start. The lock must still be held, and the connection to the
    /// lock store must be up.
    pub(crate) fn may_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.check()?;
        self.require_connection()
    }

    fn require_connection(&self) -> Result<(), LostReason> {
        if self.is_disconnected() { Err(LostReason::Unconfirmed) } else { Ok(()) }
    }

    /// Changes the state from `Held` to `Committing`. Until the database has replied, neither this
    /// lock nor the same lock in an outer call can be taken away.
    pub(crate) fn start_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.may_commit()?;
        self.enter_commit(Requires::Held)
    }

    /// Like `start_commit`, but for the lock of a nested call that wrote in the transaction that is
    /// about to commit.
    ///
    /// The nested call may have re-entered a lock whose original holder has since released it. This
    /// method accepts that, because the lock stays in the store until the transaction ends.
    pub(crate) fn start_joined_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.loss().map_or(Ok(()), Err)?;
        self.require_connection()?;
        self.enter_commit(Requires::HeldOrKept)
    }

    /// Marks this lock as committing. If this call has re-entered a lock, the `Hold` of each outer
    /// call is marked first, so that the outer calls cannot be cancelled during the COMMIT. If any
    /// step fails, all marks are removed again.
    fn enter_commit(self: &Arc<Self>, requires: Requires) -> Result<(), LostReason> {
        let mut counted = Vec::new();
        let mut start = || {
            for outer in self.outer() {
                let requires = if outer.is_kept() { Requires::HeldOrKept } else { requires };
                let started = outer.life.update(|life| life.start_nested_commit(requires));
                started.map_err(|reason| outer.cause_of_end(reason))?;
                counted.push(outer);
            }
            self.life.update(Life::start_commit)
        };

        let started = start();
        if started.is_err() {
            counted.into_iter().for_each(Self::finish_nested_commit);
        }
        started
    }

    /// Records that the COMMIT under this lock was answered, or that no task waits for the answer
    /// any more.
    pub(super) fn commit_is_over(&self) {
        if self.life.update(Life::finish_commit) {
            self.outer().into_iter().for_each(Self::finish_nested_commit);
        }
    }

    /// Records that the COMMIT of an inner call has finished. If this lock was lost or timed out
    /// during that COMMIT, the lock ends now.
    fn finish_nested_commit(self: &Arc<Self>) {
        match self.life.update(Life::finish_nested_commit) {
            DeferredEnd::Applied => self.announce_end(),
            DeferredEnd::LeftToOthers => {}
            DeferredEnd::Absent => _ = self.check(),
        }
    }
}
