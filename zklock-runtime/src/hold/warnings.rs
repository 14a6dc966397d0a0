//! Lets a call log each event once, although the event ends the hold of every path that the call has locked.

use std::sync::{Arc, Weak};

use super::{Hold, State};

/// An event that is logged at most once for each call.
#[derive(Clone, Copy)]
pub(crate) enum Warning {
    Overrun,
    SlowCommit,
    LateRelease,
    FailedAbort,
    ForcedRelease,
    Broken,
}

impl Hold {
    /// Returns the hold of the call that is responsible for this lock. That is the keeper of a kept lock, the list
    /// of a part, and otherwise this hold.
    pub(super) fn call(self: &Arc<Self>) -> Arc<Self> {
        let has_returned = self.is_given_away() || self.state() == State::Released;
        let keeper = if has_returned { self.keepers().into_iter().next() } else { None };
        keeper.or_else(|| self.slot.lock().work.as_ref()?.list.upgrade()).unwrap_or_else(|| self.clone())
    }

    /// Records that this hold is a part of `list`. A later list, such as a selection for one statement, does not
    /// replace the call's own.
    pub(super) fn join_list(&self, list: Weak<Self>) {
        let mut slot = self.slot.lock();
        let work = slot.work();
        if work.list.strong_count() == 0 {
            work.list = list;
        }
    }

    /// Returns `true` only the first time that any lock of the call asks for `warning`.
    pub(crate) fn claim_warning(self: &Arc<Self>, warning: Warning) -> bool {
        let call = self.call();
        let mut slot = call.slot.lock();
        let logged = &mut slot.work().logged_warnings;

        let bit = 1 << warning as u8;
        let is_first = *logged & bit == 0;
        *logged |= bit;
        is_first
    }

    /// Returns the length of the call's list, for the field `paths` of a warning that names only one of them.
    pub(crate) fn list_length(self: &Arc<Self>) -> Option<usize> {
        Some(self.call().list_parts().len()).filter(|&length| length > 0)
    }
}
