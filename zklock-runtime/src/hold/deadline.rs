//! The deadline that `timeout` sets, and how it is moved.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::Hold;
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
};

impl Hold {
    pub(crate) fn deadline(&self) -> Tick {
        let own = Tick::from_nanos(self.deadline.load(Ordering::Acquire));
        self.list_parts().iter().map(|part| part.deadline()).fold(own, Tick::min)
    }

    /// Returns the time left until the deadline, or `None` if the hold has no timeout.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let deadline = self.deadline();
        (deadline != Tick::NEVER).then(|| deadline.since(self.clock().now()))
    }

    /// Returns the earliest deadline of the enclosing holds. A nested hold cannot outlast it.
    pub(super) fn outer_deadline(&self) -> Tick {
        self.parents().iter().map(|parent| parent.deadline()).min().unwrap_or(Tick::NEVER)
    }

    /// Moves the deadline to `after` from now.
    ///
    /// This fails if the hold has ended, if a transaction is open (the database's time limits are
    /// already set), or if the new deadline is later than that of an enclosing hold.
    pub(crate) fn extend(self: &Arc<Self>, after: Duration) -> Result<(), Error> {
        self.check().map_err(|reason| self.error(reason))?;
        if self.slot().has_transactions() {
            return Err(Error::Config {
                reason: format!(
                    "cannot extend lock \"{}\" while a transaction is open, because the database's time limits \
                     are already set; give the attribute a longer `timeout` instead",
                    self.path()
                ),
            });
        }
        let deadline = self.clock().now() + after;
        for part in self.parts() {
            if let Some(outer) = part.parents().iter().find(|outer| outer.deadline() < deadline) {
                return Err(Error::Config {
                    reason: format!(
                        "cannot extend lock \"{}\" beyond the outer call `{}`, which holds it for another {:.1?}; \
                         extend the outer call's lock first, or give that call a longer `timeout`",
                        part.path(),
                        outer.function(),
                        outer.remaining().unwrap_or(Duration::MAX)
                    ),
                });
            }
        }
        self.parts()
            .iter()
            .try_for_each(|part| part.move_deadline(deadline))
            .map_err(|reason| self.error(reason))
    }

    pub(super) fn move_deadline(self: &Arc<Self>, to: Tick) -> Result<(), LostReason> {
        {
            // `overrun` takes the same mutex, so a deadline is either moved or enforced, never
            // both.
            let _slot = self.slot();
            self.status()?;
            self.deadline.store(to.as_nanos(), Ordering::Release);
        }
        if let Some(overseer) = self.overseer() {
            overseer.moved(self);
        }
        Ok(())
    }
}
