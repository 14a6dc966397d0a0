//! A COMMIT, which only the database can stop once it was sent.

use std::sync::{Arc, atomic::Ordering};

use super::{
    Hold,
    state::{Outer, State},
};
use crate::error::LostReason;

impl Hold {
    /// The holds that a COMMIT of this one's own transaction needs: it, and those that have joined it.
    pub(crate) fn under_commit(self: &Arc<Self>) -> Vec<Arc<Self>> {
        let slot = self.slot();
        let joined = slot.work.iter().flat_map(|work| &work.joined).map(|(_, hold)| hold);
        std::iter::once(self).chain(joined).cloned().collect()
    }

    /// Held, and the server reachable: a COMMIT may start.
    pub(crate) fn may_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.check()?;
        self.is_reachable()
    }

    fn is_reachable(&self) -> Result<(), LostReason> {
        if self.is_disconnected() { Err(LostReason::Unconfirmed) } else { Ok(()) }
    }

    /// `Held -> Committing`: from here on only the answer of the database decides, for this hold and for those that it
    /// is nested in.
    pub(crate) fn start_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.may_commit()?;
        self.enter_commit(Outer::Held)
    }

    /// The same of a hold that has joined the transaction: one that it is nested in may have been released since, and
    /// is kept for that transaction.
    pub(crate) fn start_joined_commit(self: &Arc<Self>) -> Result<(), LostReason> {
        self.loss().map_or(Ok(()), Err)?;
        self.is_reachable()?;
        self.enter_commit(Outer::Kept)
    }

    fn enter_commit(self: &Arc<Self>, of_outer: Outer) -> Result<(), LostReason> {
        let taken = |state| match state {
            State::Ended(reason) => reason,
            State::Held | State::Committing | State::Released => LostReason::Released,
        };
        let mut entered: Vec<&Arc<Self>> = Vec::new();
        for outer in self.outer() {
            let of_outer = if outer.is_kept() { Outer::Kept } else { of_outer };
            if let Err(state) = outer.state.enter_commit(of_outer) {
                entered.into_iter().for_each(Self::leave_commit);
                return Err(taken(state));
            }
            entered.push(outer);
        }
        if let Err(state) = self.state.step(State::Held, State::Committing) {
            entered.into_iter().for_each(Self::leave_commit);
            return Err(taken(state));
        }
        self.has_commit.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// The COMMIT that was started has its answer, or nobody waits for one any longer.
    pub(super) fn commit_is_over(&self) {
        if self.has_commit.swap(false, Ordering::SeqCst) {
            self.outer().into_iter().for_each(Self::leave_commit);
        }
    }

    /// A nested COMMIT is over: what was to happen meanwhile happens now.
    fn leave_commit(self: &Arc<Self>) {
        self.state.leave_commit();
        if let Some(reason) = self.late() {
            self.end(reason);
        } else {
            // The deadline, by the clock. The verdict is acted on, and not needed here.
            let _ = self.check();
        }
    }

    /// Why it is to end as soon as no nested COMMIT is on its way any more.
    pub(super) fn late(&self) -> Option<LostReason> {
        match State::from_code(self.late.load(Ordering::SeqCst)) {
            State::Ended(reason) => Some(reason),
            State::Held | State::Committing | State::Released => None,
        }
    }
}
