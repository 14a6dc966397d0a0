//! The option `at_least`, which keeps a path taken for a minimum period after its grant.
//!
//! The hold ends and is released like any other, so the reaper, the metrics and `shutdown` see only
//! the call itself. Only the removal of the queue entry is delayed. [`DelayedEntry`] wraps that
//! entry, and leaves its removal to a background task.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::sync::{Notify, watch};
use uuid::Uuid;

use super::{Contender, Done, Hold, State, entry::StoreEntry};
use crate::{
    background::{clock::Tick, thread::Background},
    boxed::{BoxFuture, boxed},
    error::{Error, LostReason},
    observe::log,
};

/// Starts and ends the minimum periods of one `Locks`.
#[derive(Clone, Debug, Default)]
pub(crate) struct MinimumPeriods {
    /// Each `DelayedEntry` has a receiver until it has asked the store to remove its queue entry.
    is_stopping: watch::Sender<bool>,
    has_warned: Arc<AtomicBool>,
}

impl MinimumPeriods {
    /// Keeps the paths of `hold` taken until `period` has passed since the grant. For a list, that is
    /// the grant of its last path.
    pub(crate) fn start(&self, hold: &Arc<Hold>, period: Duration, background: &Arc<Background>) {
        for part in hold.parts() {
            let mut slot = part.slot.lock();
            // The memory store supplies the overseer through its entry, which the wrapper hides.
            slot.overseer = slot.overseer().cloned();

            // A path that the call has only re-entered has no queue entry, and gets no period.
            let Some(entry) = slot.entry.take() else { continue };
            let lost = slot.work().lost_in_period.insert(Arc::default()).clone();
            slot.entry = Some(StoreEntry::Contender(Box::new(DelayedEntry {
                entry,
                hold: Arc::downgrade(part),
                until: hold.since() + period,
                is_detached: false,
                lost,
                is_stopping: self.is_stopping.subscribe(),
                background: background.clone(),
            })));
        }
    }

    /// Warns, once for each `Locks`, if a lock with a period is still taken when `flush` returns.
    pub(crate) fn warn_if_pending(&self) {
        let is_pending = self.is_stopping.receiver_count() > 0 && !*self.is_stopping.borrow();
        if is_pending && !self.has_warned.swap(true, Ordering::Relaxed) {
            log!(warn: "a lock with `at_least` is still taken, and `flush` does not wait for its period. If \
                this process is frozen or exits now, the job's next run may be skipped, or this run may be \
                repeated; in such a process, use `once` or `zklock run --at-least` instead");
        }
    }

    /// Ends all periods, including those of the calls that are still running or waiting.
    pub(crate) fn end_all(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Waits until the store has been asked to remove every delayed entry. Await this before closing
    /// the store, because a lock with a TTL would outlive the session. This future is cancel safe.
    pub(crate) async fn released(&self) {
        self.is_stopping.closed().await;
    }
}

/// A queue entry that stays in the store until its minimum period has ended.
struct DelayedEntry {
    entry: StoreEntry,
    hold: Weak<Hold>,
    until: Tick,
    /// Set by `Guard::detach`, which must reach the store at once so that the lock can be resumed.
    is_detached: bool,
    lost: Arc<Notify>,
    is_stopping: watch::Receiver<bool>,
    background: Arc<Background>,
}

impl Contender for DelayedEntry {
    fn release(mut self: Box<Self>, done: Done) {
        // A guard releases its hold before dropping it, so the hold still exists.
        let Some(hold) = self.hold.upgrade() else { return };
        if self.has_period_ended(&hold) {
            return self.entry.remove(&hold, done);
        }
        let runtime = self.background.handle().clone();
        runtime.spawn(boxed(async move {
            tokio::select! {
                () = self.background.sleep_until(self.until) => {}
                () = self.lost.notified() => {}
                _ = self.is_stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            self.entry.remove(&hold, Done(None));
        }));
        // Report the release now, so that the caller does not wait for the end of the period.
        drop(done);
    }

    fn forbid_handover(&mut self) {
        if let Some(contender) = self.entry.contender() {
            contender.forbid_handover();
        }
    }

    fn resume_id(&self) -> Option<Uuid> {
        if let StoreEntry::Contender(contender) = &self.entry { contender.resume_id() } else { None }
    }

    fn detach_on_release(&mut self, detach: bool) {
        self.is_detached = detach;
        if let Some(contender) = self.entry.contender() {
            contender.detach_on_release(detach);
        }
    }

    fn downgrade(&mut self) -> BoxFuture<'static, Result<(), Error>> {
        self.entry.downgrade(self.hold.clone())
    }
}

impl DelayedEntry {
    fn has_period_ended(&self, hold: &Hold) -> bool {
        let is_lost = matches!(hold.state(), State::Ended(reason) if ends_period(reason));
        is_lost || self.is_detached || *self.is_stopping.borrow() || hold.clock().now() >= self.until
    }
}

impl Hold {
    /// Returns `true` if the store granted this lock to a call with `at_least`.
    pub(crate) fn has_minimum_period(&self) -> bool {
        self.root().slot.lock().work.as_ref().is_some_and(|work| work.lost_in_period.is_some())
    }

    /// Ends the minimum period, if there is one and the lock was lost. The waiters of this process
    /// could otherwise stay queued behind an entry that the server no longer has.
    pub(super) fn end_period_if_lost(&self, reason: LostReason) {
        if !ends_period(reason) {
            return;
        }
        let lost = self.slot.lock().work.as_ref().and_then(|work| work.lost_in_period.clone());
        if let Some(lost) = lost {
            lost.notify_one();
        }
    }
}

/// An overrun ends only the body, whose queue entry is still valid. After `Unconfirmed`, the session may
/// recover with its entries, so a late heartbeat must not let a job run twice.
fn ends_period(reason: LostReason) -> bool {
    !matches!(reason, LostReason::Overrun | LostReason::Released | LostReason::Unconfirmed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Locks;

    #[tokio::test]
    async fn only_a_certain_loss_ends_the_period() {
        for (reason, is_free) in [(LostReason::Unconfirmed, false), (LostReason::SessionExpired, true)] {
            let lock = Locks::memory().mutex("/a").wait(None).at_least(Duration::MAX);
            let guard = lock.clone().acquire().await.unwrap();
            guard.hold().end(reason);
            drop(guard);
            assert_eq!(lock.try_acquire().await.unwrap().is_some(), is_free, "{reason}");
        }
    }
}
