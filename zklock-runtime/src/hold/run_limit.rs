//! Applies the default `timeout` to each `Guard::run` of a guard that has no `timeout` of its own (G6).
//!
//! zklock cannot stop the code that merely owns a guard, so a deadline would only let the next holder run beside
//! that code. Such a guard therefore has a deadline only while `Guard::run` polls a future that zklock can drop.

use std::{mem::DropGuard, sync::Arc, time::Duration};

use super::Hold;
use crate::background::clock::Tick;

impl Hold {
    /// Ends this hold after `timeout`, unless the returned value is dropped before. If a transaction keeps the lock,
    /// the run has at least the rest of that transaction's time.
    ///
    /// Returns `None` if the hold already has a limit. That is its own `timeout`, or for the guard of an annotated
    /// function the one that started with the grant.
    pub(crate) fn limit_run(self: &Arc<Self>, timeout: Option<Duration>) -> Option<impl Drop> {
        if !self.has_plain_guard() || self.has_written_timeout() {
            return None;
        }

        let mut timeout = timeout?;
        for keeper in self.parts()[0].live_keepers().filter(|keeper| !keeper.is_guard_keeper()) {
            timeout = timeout.max(keeper.remaining()?);
        }

        let deadline = self.clock().now() + timeout;
        for part in self.parts() {
            part.update_runs(|deadlines| deadlines.push(deadline));
        }
        Some(DropGuard::new(deadline, |deadline| self.lift_limit(deadline)))
    }

    /// Removes the `deadline` of a run that has ended. A deadline that has already passed keeps its effect.
    fn lift_limit(self: &Arc<Self>, deadline: Tick) {
        for part in self.parts() {
            part.update_runs(|deadlines| {
                if let Some(index) = deadlines.iter().position(|other| *other == deadline) {
                    deadlines.swap_remove(index);
                }
            });
        }
    }

    /// Applies `change` to the deadlines of the runs in progress, and gives the hold the earliest of them.
    fn update_runs(self: &Arc<Self>, change: impl FnOnce(&mut Vec<Tick>)) {
        {
            // `overrun` and `extend` lock this same mutex. A hold that has timed out is therefore never revived,
            // and the deadline that `extend` has chosen is never replaced.
            let mut slot = self.slot.lock();
            let deadlines = &mut slot.work().run_deadlines;
            change(deadlines);
            if self.life.load().has_written_timeout || self.own_loss().is_some() {
                return;
            }

            let earliest = deadlines.iter().copied().min().unwrap_or(Tick::NEVER);
            self.set_deadline(earliest);
        }

        if let Some(overseer) = self.overseer() {
            overseer.moved(self);
        }
    }
}
