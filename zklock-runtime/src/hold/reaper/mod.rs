//! Ends holds that overrun their timeout, and releases them if their holder does not (G6).
//!
//! A hold that overruns passes through up to three phases, each with an entry in the [`table`]:
//!
//! 1. At the deadline the reaper ends the hold, which wakes the body so that it stops and rolls
//!    back.
//! 2. If the lock is still not released after the grace period, the reaper aborts the transaction
//!    from another connection and then releases the lock.
//! 3. If that abort takes another grace period, the reaper releases the lock anyway. The fence row
//!    then protects the next holder (G2).

mod messages;
mod table;

use std::{
    panic::{self, AssertUnwindSafe},
    sync::Arc,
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
    hold::{Hold, Overseer, State, Warning},
    observe::log,
    sync::{Mutex, race, wait_until},
};

/// Enforces the timeouts of all locks that one `Locks` has granted.
///
/// A single task serves a queue that is ordered by time. Adding a lock wakes that task only if the
/// new deadline is the earliest.
#[derive(Debug)]
pub(crate) struct Reaper {
    table: Mutex<Table>,
    /// Wakes the reaper's task when a lock must be checked earlier than the task had planned to
    /// wake up.
    earlier: Notify,
    /// Notified when the last hold leaves the table after `close`.
    empty: Notify,
    pub(crate) grace: Duration,
    background: Handle,
    clock: Clock,
}

/// A lock whose time limit has passed. `phase` says which limit that was, such as the deadline or
/// the grace period.
struct Due {
    hold: Arc<Hold>,
    phase: Phase,
    /// Whether the caller has received the lock.
    is_claimed: bool,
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

    /// Enforces the timeout of `hold` until the lock is removed from the store.
    pub(crate) fn watch(self: &Arc<Self>, hold: &Arc<Hold>) {
        hold.oversee(self.clone());
        self.add(hold, Entry::Claimed(Phase::Deadline, hold.clone()));
    }

    /// A faster form of `watch` for a lock that was just granted. The lock must already send its
    /// events to this reaper, and no other thread may have access to the lock yet.
    pub(crate) fn watch_new(&self, hold: &Arc<Hold>) {
        debug_assert!(hold.is_overseen(), "nobody would take it out of the table");
        let is_closed = {
            let mut table = self.table.lock();
            let entry = Entry::Claimed(Phase::Deadline, hold.clone());
            self.put(&mut table, hold, entry, hold.deadline());
            table.is_closed
        };
        if is_closed {
            hold.end(LostReason::Closed);
        }
    }

    fn add(&self, hold: &Arc<Hold>, new: Entry) {
        let is_closed = {
            let mut table = self.table.lock();
            match table.entry(hold) {
                Some(entry) if entry.phase() == Phase::Deadline => *entry = new,
                // The lock was lost before its caller received it, and its grace period has already
                // started. Leave that timer as it is.
                Some(_) => return,
                None if hold.has_left_queue() => return,
                None => self.put(&mut table, hold, new, hold.deadline()),
            }
            table.is_closed
        };

        if is_closed {
            hold.end(LostReason::Closed);
        }

        // The lock may have been lost before it was connected to this reaper, in which case we
        // missed the event. Start the grace period now.
        if let State::Ended(_) = hold.state() {
            self.ending(hold);
        }
    }

    /// Ends all locks that are currently held. Any lock that is granted later is ended as soon as
    /// it is added to the reaper.
    pub(crate) fn close(&self) {
        let holds = {
            let mut table = self.table.lock();
            table.is_closed = true;
            table.holds()
        };
        for hold in holds {
            if !hold.end(LostReason::Closed) {
                // The lock could not be ended, possibly because a COMMIT is in flight. Start the
                // grace period anyway, so that `close` does not wait for that COMMIT forever.
                self.ending(&hold);
            }
        }
    }

    /// Returns all watched holds, ordered by the time of their next check.
    pub(crate) fn holds(&self) -> Vec<Arc<Hold>> {
        self.table.lock().holds()
    }

    /// Waits until all locks have been released after `close`. This future is cancel-safe.
    pub(crate) async fn empty(&self) {
        wait_until(&self.empty, || self.table.lock().queue.is_empty()).await;
    }

    /// Moves `hold` to the phase `to`, and schedules its next check for the time `due`. Does
    /// nothing unless the lock is still in the phase `from`, because another thread may have
    /// advanced or removed it first.
    fn step(&self, hold: &Arc<Hold>, from: Phase, due: Tick, to: Phase) {
        let mut table = self.table.lock();
        let Some(entry) = table.entry(hold).filter(|entry| entry.phase() == from) else { return };
        let (next, due) = match entry {
            // The caller has not received this lock yet. Keep the reference weak, so that the lock
            // is still dropped and released if the caller was cancelled.
            Entry::Unclaimed(_) if to == Phase::Deadline => (entry.clone(), due),
            // The lock has ended before its caller received it, so it needs no grace period. The
            // reaper's task releases it, because this thread may have the store's mutex locked.
            Entry::Unclaimed(_) => (entry.clone(), self.clock.now()),
            Entry::Claimed(..) => (Entry::Claimed(to, hold.clone()), due),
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

    /// Finds the locks whose time limit has passed, and moves each to its next phase. Returns those
    /// locks, and the time of the next check.
    fn take_due(&self) -> (Vec<Due>, Tick) {
        let mut table = self.table.lock();
        let mut due = Vec::new();
        let now = self.clock.now();
        while let Some(first) = table.queue.first_entry()
            && first.key().0 <= now
        {
            let entry = first.remove();
            let is_claimed = matches!(entry, Entry::Claimed(..));
            // Skip a lock whose weak reference is dead. Dropping its `Hold` has already released
            // it.
            due.extend(entry.hold().map(|hold| Due { hold, phase: entry.phase(), is_claimed }));
        }

        // Insert the overdue locks into the table again with their next time limit. The table must
        // list every lock until the lock is released.
        for Due { hold, phase, .. } in &due {
            let (next, after) = match phase {
                Phase::Deadline => (Phase::Grace, self.grace),
                Phase::Kept => (Phase::Kept, KEPT_POLL_INTERVAL),
                // Allow one more grace period for aborting the transaction. If the abort hangs too,
                // the lock is released anyway, and the fencing token in the database protects the
                // next holder.
                Phase::Grace | Phase::Stopping => (Phase::Stopping, self.grace),
            };
            table.put(hold, Entry::Claimed(next, hold.clone()), now + after);
        }

        let next = table.queue.first_key_value().map_or(Tick::NEVER, |((at, _), _)| *at);
        table.wake_at = Some(next);
        (due, next)
    }

    fn reap(&self, due: &Due) {
        let hold = &due.hold;
        if self.table.lock().entry(hold).is_none() {
            // The lock was released after `take_due` found it overdue, so there is nothing to do.
            return;
        }

        match due.phase {
            // No code has run under this lock, and none can start now that the lock has ended.
            Phase::Deadline if !due.is_claimed && matches!(hold.state(), State::Ended(_)) => hold.release(),
            Phase::Deadline => {
                // `overrun` wakes the body, which can end on another thread before the warning is written.
                let details = messages::overrun_details(&hold.call());
                if hold.overrun() {
                    messages::overrun(hold, details);
                } else if hold.is_kept() {
                    // The call returned after `take_due` found the lock overdue, and left the lock to
                    // an outer call's transaction.
                    self.step(hold, Phase::Grace, self.clock.now(), Phase::Kept);
                } else if hold.state() == State::Held
                    || (hold.state() == State::Committing && self.clock.now() < hold.deadline())
                {
                    // The deadline has moved. Cancel the grace period and wait for the new deadline.
                    self.step(hold, Phase::Grace, hold.deadline(), Phase::Deadline);
                } else if hold.state() == State::Committing {
                    messages::slow_commit(hold);
                }
            }
            Phase::Kept => {
                if let Some(reason) = hold.loss() {
                    hold.end(reason);
                }

                // The holder has released this lock, but an outer call's transaction still keeps it
                // in the store. Start the grace period once that transaction has ended or the lock
                // has timed out. Also start it on shutdown, which must not wait for a transaction
                // that may belong to another `Locks`.
                let is_closed = self.table.lock().is_closed;
                if is_closed || !hold.is_kept() || self.clock.now() >= hold.deadline() {
                    self.step(hold, Phase::Kept, self.clock.now() + self.grace, Phase::Grace);
                }
            }
            Phase::Grace => self.stop(hold),
            Phase::Stopping => force_release(hold),
        }
    }

    /// Called when the grace period has passed and the holder has still not released the lock.
    /// Aborts the holder's transaction, if there is one, and then releases the lock.
    fn stop(&self, hold: &Arc<Hold>) {
        // An outer body may have ignored the error of this call. Stop that body, which would
        // otherwise report its aborted connection instead of the cause.
        if let Some(reason) = hold.loss() {
            hold.stop_keepers(reason);
        }

        let transaction = hold.transaction();
        let has_body = hold.call().has_body();
        messages::late_release(hold, transaction.is_some());

        match transaction {
            None => force_release(hold),
            Some(transaction) => {
                let hold = hold.clone();
                self.background.spawn(hold.span().boxed(async move {
                    // The transaction has already logged why the abort failed. The failure is an
                    // error only if the user's function may still use the transaction.
                    if let Err(error) = transaction.stop().await
                        && has_body
                        && hold.claim_warning(Warning::FailedAbort)
                    {
                        log!(error: function = hold.function(), path = %hold.path(), %error,
                            "the transaction could not be aborted from a second connection. zklock releases \
                            the lock anyway; the transaction may block other writers until the database \
                            times it out");
                    }
                    force_release(&hold);
                }));
            }
        }
    }
}

/// Releases the lock without its holder's cooperation, and logs a warning. From now on, another
/// process may hold the path while the old holder's function is still running.
fn force_release(hold: &Arc<Hold>) {
    if hold.has_left_queue() {
        return;
    }
    // Do not warn for a reentrant call. The outer call keeps the lock, so no other process can get
    // it.
    if !hold.is_nested() && !hold.path().is_none() {
        messages::forced_release(hold);
    }
    hold.force_release();
}

impl Overseer for Reaper {
    fn granted(&self, hold: &Arc<Hold>) {
        self.add(hold, Entry::Unclaimed(Arc::downgrade(hold)));
    }

    fn ending(&self, hold: &Arc<Hold>) {
        // A released lock may stay taken until an outer call's transaction ends. Its holder is not
        // late in that case, so poll for the end of the transaction instead of starting the grace
        // period.
        let (phase, after) =
            if hold.is_kept() { (Phase::Kept, KEPT_POLL_INTERVAL) } else { (Phase::Grace, self.grace) };
        self.step(hold, Phase::Deadline, self.clock.now() + after, phase);
    }

    fn moved(&self, hold: &Arc<Hold>) {
        self.step(hold, Phase::Deadline, hold.deadline(), Phase::Deadline);
    }

    fn leave_queue(&self, hold: &Hold) {
        let mut table = self.table.lock();
        let removed = table.remove(hold);
        let is_last = table.is_closed && table.queue.is_empty();
        drop(table);
        drop(removed);
        if is_last {
            self.empty.notify_waiters();
        }
    }
}

/// How often the reaper checks a released lock that stays taken until an outer call's transaction
/// ends.
const KEPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reaper's task. It runs until the background thread stops.
async fn run(reaper: Arc<Reaper>) {
    loop {
        let (due, next) = reaper.take_due();
        for entry in &due {
            // Reaping calls foreign wakers. If one panics, the reaper must keep running.
            let reap = || entry.hold.span().in_scope(|| reaper.reap(entry));
            if panic::catch_unwind(AssertUnwindSafe(reap)).is_err() {
                log!(error: path = %entry.hold.path(), "a waker panicked; this is a bug in the async runtime \
                    or in a custom future");
            }
        }
        if due.is_empty() {
            race(reaper.clock.nap(next), reaper.earlier.notified()).await;
        }
    }
}
