//! Whether a hold is still valid, and the transitions that end it.
//!
//! There are two queries. [`Hold::status`] answers for the owner of the guard. [`Hold::loss`]
//! answers for a transaction, which may outlive the guard. Both read the clock, so a process that
//! was paused sees a passed deadline or an expired lease before the reaper has run (G1).

use std::sync::Arc;

use super::{Hold, State};
use crate::error::{Error, ErrorFacts, LostReason};

impl Hold {
    pub(crate) fn state(&self) -> State {
        self.life.load().state()
    }

    /// Returns `Ok` if the owner still holds the lock, and otherwise the reason why not.
    pub(crate) fn status(&self) -> Result<(), LostReason> {
        let state = self.state();
        if state == State::Released {
            return Err(LostReason::Released);
        }

        let ended = |parent: &Arc<Self>| {
            if parent.is_kept() {
                return parent.loss();
            }
            parent.status().err().map(|reason| parent.cause_of_end(reason))
        };

        // The check of the shortcut's target covers the lease, and the deadlines of the levels around that target.
        if let Some(shortcut) = self.shortcut()
            && matches!(state, State::Held | State::Committing)
            && !self.is_writer_in_reader()
            && self.clock().now() < shortcut.deadline.min(self.own_deadline())
            && ended(&shortcut.target).is_none()
        {
            return Ok(());
        }
        self.own_loss().or_else(|| self.parents().iter().find_map(ended)).map_or(Ok(()), Err)
    }

    /// Returns the reason why the lock was taken away, if it was.
    ///
    /// Unlike [`status`](Self::status), this ignores a release by the owner. Dropping the guard does
    /// not free the lock while a transaction still runs under it.
    pub(crate) fn loss(&self) -> Option<LostReason> {
        self.own_loss().or_else(|| self.parents().iter().find_map(|parent| parent.loss()))
    }

    /// Returns why this lock was lost, judging by its own state, lease and deadline. The locks of
    /// outer calls are not checked.
    pub(super) fn own_loss(&self) -> Option<LostReason> {
        if let State::Ended(reason) = self.state() {
            return Some(reason);
        }
        if self.is_writer_in_reader() {
            return Some(LostReason::Released);
        }

        let now = self.clock().now();
        let deadline = self.deadline();
        // A lease that lasted beyond the deadline is not the cause. An idle ZooKeeper session lets its
        // lease expire, for example after the reaper has released this lock.
        let verdict = self.lease().and_then(|lease| lease.verdict(now.min(deadline)));
        verdict.or((now >= deadline).then_some(LostReason::Overrun))
    }

    /// Returns `true` if a COMMIT is in flight under this lock, including the COMMIT of a reentrant
    /// inner call. If several paths are locked, any of them counts.
    pub(crate) fn is_committing(&self) -> bool {
        self.state() == State::Committing || self.list_parts().iter().any(|part| part.is_committing())
    }

    /// Returns `true` if the connection to the lock store is known to be down.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.lease().is_some_and(|lease| !lease.is_connected())
            || self.parents().iter().any(|parent| parent.is_disconnected())
    }

    /// Checks whether the lock is still held, like [`status`](Self::status). If it is not, this
    /// also marks the lock as ended.
    pub(crate) fn check(self: &Arc<Self>) -> Result<(), LostReason> {
        self.status().inspect_err(|&reason| _ = self.end(reason))
    }

    /// Takes the lock away from its holder, and returns whether this call did so.
    ///
    /// Returns `false` if the lock has already ended, was released, or has a COMMIT in flight. If
    /// that COMMIT belongs to an inner call, the lock ends as soon as the COMMIT has finished.
    pub(crate) fn end(self: &Arc<Self>, reason: LostReason) -> bool {
        let ended = self.life.update(|life| life.end(reason));
        if ended {
            self.announce_end();
            return true;
        }
        if self.state() == State::Released {
            self.stop_keepers(reason);
        }
        self.end_period_if_lost(reason);
        false
    }

    /// Ends the lock with `LostReason::Overrun` if its deadline has passed. Returns `true` if this
    /// call ended it.
    pub(crate) fn overrun(self: &Arc<Self>) -> bool {
        // `move_deadline` locks this same mutex. So the holder cannot extend the deadline between
        // our check of the clock and the change of state.
        let slot = self.slot.lock();
        let ended = self.clock().now() >= self.deadline()
            && self.life.update(|life| life.end_unless_committing(LostReason::Overrun));
        drop(slot);
        if ended {
            self.announce_end();
        }
        ended
    }

    /// Reports that the lock has ended. This wakes the task that runs the user's function, so that
    /// the function stops. It also starts a grace period, after which the lock is released by
    /// force.
    pub(super) fn announce_end(self: &Arc<Self>) {
        // If the call has returned and left its lock to an outer transaction, stop that
        // transaction's body. A call that is still running returns the error to that body itself.
        if let State::Ended(reason) = self.state()
            && self.is_given_away()
        {
            self.stop_keepers(reason);
        }
        self.notify();
        if let Some(overseer) = self.overseer() {
            overseer.ending(self);
        }
    }

    /// Builds the error that the caller gets when its lock ended for `reason`.
    pub(crate) fn error(&self, reason: LostReason) -> Error {
        let inner = self.inner_loss(reason);
        let (path, held) = match &inner {
            Some(inner) => (inner.path.clone(), inner.held),
            None => (self.part_that_ended().path().clone(), self.held_for()),
        };
        match reason {
            LostReason::Overrun => {
                Error::Overrun { path, held, rolled_back: false, outcome: ErrorFacts::PLAIN }
            }
            reason => Error::lost(path, reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Hold {
        pub(crate) fn is_held(&self) -> bool {
            self.status().is_ok()
        }
    }
}
