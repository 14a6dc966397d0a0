//! Keeps a hold from being ended while a COMMIT is in flight, because a COMMIT cannot be recalled.

use std::sync::Arc;

use super::{
    Hold,
    life::{Life, Requires},
};
use crate::error::LostReason;

impl Hold {
    /// Returns the holds that must be valid for this hold's transaction to commit: this hold, and
    /// the holds of all calls that joined the transaction.
    pub(crate) fn under_commit(self: &Arc<Self>) -> Vec<Arc<Self>> {
        let slot = self.slot();
        let joined = slot.work.iter().flat_map(|work| &work.joined).map(|(_, hold)| hold);
        std::iter::once(self).chain(joined).cloned().collect()
    }

    /// Returns `Ok` if a COMMIT may start, which requires a valid hold and a connected lock store.
    pub(crate) fn may_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.check()?;
        self.require_connection()
    }

    fn require_connection(&self) -> Result<(), LostReason> {
        if self.is_disconnected() { Err(LostReason::Unconfirmed) } else { Ok(()) }
    }

    /// `Held -> Committing`. From now on, neither this hold nor the holds that enclose it can end
    /// before the database has replied.
    pub(crate) fn start_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.may_commit()?;
        self.enter_commit(Requires::Held)
    }

    /// Like `start_commit`, for the hold of a call that joined the transaction. An enclosing hold
    /// may already have been released, as long as the transaction keeps its lock.
    pub(crate) fn start_joined_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.loss().map_or(Ok(()), Err)?;
        self.require_connection()?;
        self.enter_commit(Requires::HeldOrKept)
    }

    /// Counts the COMMIT in every enclosing hold, and then marks this hold as committing. If any
    /// hold refuses, the counts are taken back.
    fn enter_commit(self: &Arc<Self>, requires: Requires) -> Result<(), LostReason> {
        let mut counted = Vec::new();
        let count = |outer| {
            let requires = if Self::is_kept(Arc::as_ref(outer)) { Requires::HeldOrKept } else { requires };
            outer.life.update(|life| life.start_nested_commit(requires)).map(|()| counted.push(outer))
        };
        let started =
            self.outer().into_iter().try_for_each(count).and_then(|()| self.life.update(Life::start_commit));
        if started.is_err() {
            counted.into_iter().for_each(Self::finish_nested_commit);
        }
        started
    }

    /// Records that this hold's COMMIT got its reply, or that no task waits for the reply any more.
    pub(super) fn commit_is_over(&self) {
        if self.life.update(Life::finish_commit) {
            self.outer().into_iter().for_each(Self::finish_nested_commit);
        }
    }

    /// Ends this hold if it was lost, or its deadline passed, during the nested COMMIT.
    fn finish_nested_commit(self: &Arc<Self>) {
        match self.life.update(Life::finish_nested_commit) {
            Some(true) => self.announce_end(),
            Some(false) => {}
            None => _ = self.check(),
        }
    }
}
