//! Ends holds that overrun their timeout, and releases them if their owner does not (G6).
//!
//! A hold passes through up to three phases, each with an entry in the [`table`]:
//!
//! 1. At the deadline the reaper ends the hold, which wakes the body so that it stops and rolls
//!    back.
//! 2. If the lock is still not released after the grace period, the reaper aborts the transaction
//!    from another connection and then releases the lock.
//! 3. If that abort takes another grace period, the reaper releases the lock anyway. The fence row
//!    then protects the next holder (G2).

mod table;

use std::{
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{runtime::Handle, sync::Notify};

use self::table::{Entry, Phase, Table};
use crate::{
    background::{
        clock::{Clock, Tick},
        thread::Background,
    },
    error::LostReason,
    hold::{Hold, Overseer, State},
    observe::tell,
};

/// Enforces the timeouts of all holds of one `Locks`.
///
/// A single task serves a queue that is ordered by time. Adding a hold wakes that task only if the
/// new deadline is the earliest.
#[derive(Debug)]
pub(crate) struct Reaper {
    table: Mutex<Table>,
    /// Wakes the reaper's task when a new entry is due before `wake_at`.
    earlier: Notify,
    /// Notified when the last hold leaves the table after `close`.
    empty: Notify,
    grace: Duration,
    background: Handle,
    clock: Clock,
}

/// A hold whose current phase has run out.
struct Due {
    hold: Arc<Hold>,
    phase: Phase,
}

impl Reaper {
    pub(crate) fn start(background: &Background, grace: Duration) -> Arc<Self> {
        let reaper = Arc::new(Self {
            table: Mutex::default(),
            earlier: Notify::new(),
            empty: Notify::new(),
            grace,
            background: background.handle().clone(),
            clock: background.clock().clone(),
        });
        background.serve(run(reaper.clone()));
        reaper
    }

    pub(crate) fn grace(&self) -> Duration {
        self.grace
    }

    /// Watches `hold` until it leaves the queue.
    pub(crate) fn watch(self: &Arc<Self>, hold: &Arc<Hold>) {
        hold.oversee(self.clone());
        self.add(hold, Entry::Deadline(hold.clone()));
    }

    /// A faster `watch` for a hold that already has this reaper as its overseer and that no other
    /// thread can reach yet.
    pub(crate) fn watch_new(&self, hold: &Arc<Hold>) {
        debug_assert!(hold.is_overseen(), "nobody would take it out of the table");
        let is_closed = {
            let mut table = self.table();
            let entry = Entry::Deadline(hold.clone());
            self.put(&mut table, hold, entry, hold.deadline());
            table.is_closed
        };
        if is_closed {
            hold.end(LostReason::Closed);
        }
    }

    fn add(&self, hold: &Arc<Hold>, new: Entry) {
        let is_closed = {
            let mut table = self.table();
            match table.entry(hold) {
                Some(entry) if entry.phase() == Phase::Deadline => *entry = new,
                // The hold ended before its caller received it, and is already in a later phase.
                Some(_) => return,
                None if hold.has_left_queue() => return,
                None => self.put(&mut table, hold, new, hold.deadline()),
            }
            table.is_closed
        };
        if is_closed {
            hold.end(LostReason::Closed);
        }
        // The hold may have ended before it had an overseer to notify.
        if let State::Ended(_) = hold.state() {
            self.ending(hold);
        }
    }

    /// Ends all current holds. Holds that are granted later are ended as soon as they are watched.
    pub(crate) fn close(&self) {
        let holds = {
            let mut table = self.table();
            table.is_closed = true;
            table.holds()
        };
        for hold in holds {
            if !hold.end(LostReason::Closed) {
                // The hold may be committing. Its COMMIT must also finish within the grace period.
                self.ending(&hold);
            }
        }
    }

    /// Returns all watched holds, ordered by the time of their next check.
    pub(crate) fn holds(&self) -> Vec<Arc<Hold>> {
        self.table().holds()
    }

    /// Waits until all holds have left the queue after `close`. This future is cancel-safe.
    pub(crate) async fn empty(&self) {
        loop {
            let empty = self.empty.notified();
            tokio::pin!(empty);
            empty.as_mut().enable();
            if self.table().queue.is_empty() {
                return;
            }
            empty.await;
        }
    }

    /// Moves `hold` from phase `from` to phase `to`, unless it has left `from` already. Phase
    /// changes race with each other and with `leave_queue`, and only the first may take effect.
    fn step(&self, hold: &Arc<Hold>, from: Phase, due: Tick, to: Phase) {
        let mut table = self.table();
        let Some(entry) = table.entry(hold).filter(|entry| entry.phase() == from) else { return };
        let next = match entry {
            // Keep the weak reference, so that dropping an unclaimed hold still releases it.
            Entry::Unclaimed(_) if to == Phase::Deadline => entry.clone(),
            _ => Entry::of(to, hold),
        };
        self.put(&mut table, hold, next, due);
    }

    fn put(&self, table: &mut Table, hold: &Hold, entry: Entry, due: Tick) {
        table.put(hold, entry, due);
        if table.wake_at.is_none_or(|at| due < at) {
            table.wake_at = Some(due);
            self.earlier.notify_one();
        }
    }

    /// Advances the due holds to their next phase. Returns them, and the time at which the next
    /// entry is due.
    fn take_due(&self) -> (Vec<Due>, Tick) {
        let mut table = self.table();
        let mut due = Vec::new();
        let now = self.clock.now();
        while let Some(first) = table.queue.first_entry()
            && first.key().0 <= now
        {
            let entry = first.remove();
            // A hold that was dropped has already released itself.
            due.extend(entry.hold().map(|hold| Due { hold, phase: entry.phase() }));
        }
        // Put the due holds back, so that the table lists every hold until `leave_queue` removes
        // it.
        for Due { hold, phase } in &due {
            let (next, after) = match phase {
                Phase::Deadline => (Phase::Grace, self.grace),
                Phase::Kept => (Phase::Kept, KEPT_POLL_INTERVAL),
                // If the abort hangs too, the lock is released and the fence row protects the next
                // holder.
                Phase::Grace | Phase::Stopping => (Phase::Stopping, self.grace),
            };
            table.put(hold, Entry::of(next, hold), now + after);
        }
        let next = table.queue.first_key_value().map_or(Tick::NEVER, |((at, _), _)| *at);
        table.wake_at = Some(next);
        (due, next)
    }

    fn reap(&self, due: &Due) {
        let hold = &due.hold;
        if self.table().entry(hold).is_none() {
            // The hold left the queue after `take_due` returned it.
            return;
        }
        match due.phase {
            Phase::Deadline => {
                if hold.overrun() {
                    let then = if hold.has_body() { ", stopping the body" } else { "" };
                    tell(|| {
                        tracing::warn!(
                            target: "zklock",
                            function = hold.function(),
                            path = %hold.path(),
                            token = %hold.token(),
                            held = ?hold.held_for(),
                            "lock held past its timeout{then}"
                        );
                    });
                } else if hold.state() == State::Held {
                    // The owner extended the deadline after `take_due` returned the hold.
                    self.step(hold, Phase::Grace, hold.deadline(), Phase::Deadline);
                } else if hold.state() == State::Committing {
                    tell(|| {
                        tracing::warn!(
                            target: "zklock",
                            function = hold.function(),
                            path = %hold.path(),
                            "the timeout passed while COMMIT is in flight; waiting for the reply"
                        );
                    });
                }
            }
            Phase::Kept => {
                // `close` must not wait for the outer transaction, which may run under another
                // `Locks` that stays open. So a closed reaper starts the grace period at once.
                let is_closed = self.table().is_closed;
                if is_closed || !hold.is_kept() || self.clock.now() >= hold.deadline() {
                    self.step(hold, Phase::Kept, self.clock.now() + self.grace, Phase::Grace);
                }
            }
            Phase::Grace => self.stop(hold),
            Phase::Stopping => force_release(hold),
        }
    }

    /// Aborts the transaction and releases the lock of a hold whose owner has done neither within
    /// the grace period.
    fn stop(&self, hold: &Arc<Hold>) {
        let transaction = hold.transaction();
        let what = if transaction.is_none() && !hold.has_body() {
            "the lock has ended, but its guard is still kept; releasing the lock, although the code that owns \
             the guard keeps running (run it in `Guard::run` to have it stopped)"
        } else {
            "the body does not yield (it blocks its thread, or its future is not polled); aborting its \
             transaction and releasing the lock, so its COMMIT will be refused"
        };
        tell(|| {
            tracing::error!(
                target: "zklock",
                function = hold.function(),
                path = %hold.path(),
                token = %hold.token(),
                held = ?hold.held_for(),
                "{what}"
            );
        });
        match transaction {
            None => force_release(hold),
            Some(transaction) => {
                let hold = hold.clone();
                self.background.spawn(async move {
                    if let Err(error) = transaction.stop().await {
                        tell(|| {
                            tracing::error!(
                                target: "zklock",
                                function = hold.function(),
                                path = %hold.path(),
                                %error,
                                "the transaction could not be aborted from a second connection"
                            );
                        });
                    }
                    force_release(&hold);
                });
            }
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Releases the lock without its owner, and logs a warning: from now on another process may hold
/// the path while the old body is still running.
fn force_release(hold: &Arc<Hold>) {
    if hold.has_left_queue() {
        return;
    }
    // Releasing a nested hold frees nothing, because the outer call keeps the lock.
    if !hold.is_nested() {
        tell(|| {
            tracing::warn!(
                target: "zklock",
                function = hold.function(),
                path = %hold.path(),
                token = %hold.token(),
                "lock released by force; its holder may still be running"
            );
        });
    }
    hold.force_release();
}

impl Overseer for Reaper {
    fn granted(&self, hold: &Arc<Hold>) {
        self.add(hold, Entry::Unclaimed(Arc::downgrade(hold)));
    }

    fn ending(&self, hold: &Arc<Hold>) {
        // A lock that is kept for an open outer transaction is not overdue, so it gets no grace
        // period yet.
        let (phase, after) =
            if hold.is_kept() { (Phase::Kept, KEPT_POLL_INTERVAL) } else { (Phase::Grace, self.grace) };
        self.step(hold, Phase::Deadline, self.clock.now() + after, phase);
    }

    fn moved(&self, hold: &Arc<Hold>) {
        self.step(hold, Phase::Deadline, hold.deadline(), Phase::Deadline);
    }

    fn leave_queue(&self, hold: &Hold) {
        let mut table = self.table();
        let removed = table.remove(hold);
        let is_last = table.is_closed && table.queue.is_empty();
        drop(table);
        drop(removed);
        if is_last {
            self.empty.notify_waiters();
        }
    }
}

/// How often the reaper checks whether an outer transaction still keeps a released lock.
const KEPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reaper's task. It runs until the background thread stops.
async fn run(reaper: Arc<Reaper>) {
    loop {
        let (due, next) = reaper.take_due();
        for entry in &due {
            // Reaping calls foreign wakers. If one panics, the reaper must keep running.
            if panic::catch_unwind(AssertUnwindSafe(|| reaper.reap(entry))).is_err() {
                tell(|| {
                    tracing::error!(target: "zklock", path = %entry.hold.path(), "a waker panicked");
                });
            }
        }
        if due.is_empty() {
            tokio::select! {
                () = reaper.clock.nap(next) => {}
                () = reaper.earlier.notified() => {}
            }
        }
    }
}
