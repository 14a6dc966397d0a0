//! Makes the end of an application's runtime wait for the pending releases (G5).
//!
//! A call returns before the store has removed its queue entry. A program that then returns from `main` would
//! exit before the background thread has sent the removal, and its lock would stay taken for `session_timeout`.
//!
//! Tokio has no hook for the end of a runtime, but it drops all tasks then. Each runtime that uses a `Locks`
//! therefore gets an idle task, which owns a [`WaitOnDrop`]. Tokio drops its tasks in no particular order, so a
//! guard or a waiter that it drops after that task waits for its own removal.
//!
//! The wait blocks the thread that drops those tasks. That can be a worker of another runtime, if it ends a
//! `current_thread` runtime with `shutdown_background` or `shutdown_timeout`. A guard that is dropped under
//! `Handle::enter` of an ended runtime blocks its thread too, because it looks like a guard of that runtime.

use std::{
    collections::HashMap,
    fmt,
    future::poll_fn,
    process,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    thread,
    time::{Duration, Instant},
};

use tokio::{
    runtime::{Handle, Id as RuntimeId},
    sync::watch,
    task::AbortHandle,
};

use crate::{boxed::boxed, store::Store, sync::Mutex};

/// How long the end of one runtime waits in total, for all `Locks` together.
const LIMIT: Duration = Duration::from_secs(1);

/// Polling spares every release the cost of a notification.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// How long `close` waits for an idle task, whose runtime may not be running.
const IDLE_TASK_LIMIT: Duration = Duration::from_millis(250);

/// How long `close` then waits for the number of tasks to fall, which new tasks can prevent.
const TASK_COUNT_LIMIT: Duration = Duration::from_millis(20);

/// The pending releases of one `Locks`, and the runtimes whose end waits for them.
pub(crate) struct PendingReleases {
    /// This reference is weak, because a runtime that is not running would otherwise keep a closed store.
    store: Weak<dyn Store>,
    /// The process that runs the store's thread. A forked child has nothing to wait for.
    process: u32,
    session: watch::Sender<Session>,
    runtimes: Mutex<Vec<Arc<Runtime>>>,
    /// These handles keep the drivers of their runtimes open, so each is removed when its task ends.
    idle_tasks: Mutex<HashMap<RuntimeId, AbortHandle>>,
    /// Set when a wait has reached its limit without seeing any removal. Later waits are then skipped, so that an
    /// outage does not delay every short-lived runtime.
    is_stalled: AtomicBool,
}

impl fmt::Debug for PendingReleases {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PendingReleases").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Session {
    /// The store counts the removals that are pending.
    Open,
    /// The session is closing, and had pending removals. ZooKeeper no longer counts those, because it leaves them
    /// to the end of the session.
    ClosingWithEntries,
    Closed,
}

impl PendingReleases {
    pub(super) fn new(store: &Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self {
            store: Arc::downgrade(store),
            process: process::id(),
            session: watch::Sender::new(Session::Open),
            runtimes: Mutex::default(),
            idle_tasks: Mutex::default(),
            is_stalled: AtomicBool::new(false),
        })
    }

    /// Notes that a guard has released its lock, which is worth a wait even after a stall.
    pub(crate) fn on_release(&self) {
        if self.is_stalled.load(Ordering::SeqCst) {
            self.is_stalled.store(false, Ordering::SeqCst);
        }
    }

    /// Notes that a call begins to wait, which ends a stall if the store has caught up. The end of that call
    /// would be too late for this check, because its own removal is then pending.
    pub(crate) fn on_request(&self) {
        if self.is_stalled.load(Ordering::SeqCst) && self.count() == 0 {
            self.is_stalled.store(false, Ordering::SeqCst);
        }
    }

    /// Makes the end of the current runtime wait for the removals that have been requested so far. If that
    /// runtime is already ending, this method waits for them itself.
    pub(crate) fn finish_before_runtime_ends(self: &Arc<Self>) {
        let Ok(handle) = Handle::try_current() else { return };
        let id = handle.id();

        let mut runtimes = self.runtimes.lock();
        if let Some(runtime) = runtimes.iter().find(|runtime| runtime.id == id) {
            if runtime.has_ended() {
                let runtime = runtime.clone();
                drop(runtimes);
                self.wait(&runtime);
            }
            return;
        }

        if *self.session.borrow() == Session::Closed {
            return;
        }

        let runtime = Runtime::with_id(id);
        runtimes.retain(|other| !other.has_ended());
        runtimes.push(runtime.clone());
        // If the runtime is ending, `spawn` drops the task at once, which locks this mutex again.
        drop(runtimes);

        let mut session = self.session.subscribe();
        let wait_on_drop = WaitOnDrop(Some((Arc::downgrade(self), runtime.clone())));
        let task = handle.spawn(boxed(async move {
            let _ = session.wait_for(|session| *session == Session::Closed).await;
            wait_on_drop.cancel();
        }));

        let mut idle_tasks = self.idle_tasks.lock();
        if !runtime.has_ended() {
            idle_tasks.insert(runtime.id, task.abort_handle());
        }
    }

    /// Returns the idle task of the current runtime. Call this method before the store closes.
    pub(super) fn current_idle_task(&self) -> Option<IdleTask> {
        let runtime = Handle::try_current().ok()?;
        let task = self.idle_tasks.lock().get(&runtime.id())?.clone();
        let earlier_count = runtime.metrics().num_alive_tasks();
        Some(IdleTask { task, runtime, earlier_count })
    }

    /// Closes the store, which also ends the idle tasks.
    pub(super) async fn close(&self, store: &dyn Store) {
        if store.deletes().pending > 0 {
            self.session.send_replace(Session::ClosingWithEntries);
        }
        store.close().await;
        self.session.send_replace(Session::Closed);
        self.idle_tasks.lock().clear();
    }

    /// Blocks this thread until the removals that are pending now have finished, or until `runtime` has used up
    /// its time.
    fn wait(&self, runtime: &Runtime) {
        if self.process != process::id() || self.is_stalled.load(Ordering::SeqCst) {
            return;
        }

        let pending_at_start = self.count();
        let mut pending = pending_at_start;
        let mut finished = 0;

        // While other runtimes keep releasing locks, the count may never reach zero. A store normally removes
        // its entries in order, so it is then enough that as many have gone as were pending at the start. A new
        // release can hide a finished one from this loop, which only makes the wait longer.
        while pending > 0 && (finished < pending_at_start || !self.has_running_runtime()) {
            if !runtime.sleep_within_limit() {
                self.is_stalled.store(finished == 0, Ordering::SeqCst);
                return;
            }

            let earlier = pending;
            pending = self.count();
            finished += earlier.saturating_sub(pending);
        }
    }

    fn count(&self) -> usize {
        // `close` changes the session before the store forgets its removals, so the store must be asked first.
        let pending = self.store.upgrade().map_or(0, |store| store.deletes().pending);
        match *self.session.borrow() {
            Session::Open => pending,
            Session::ClosingWithEntries => pending.max(1),
            Session::Closed => 0,
        }
    }

    fn has_running_runtime(&self) -> bool {
        self.runtimes.lock().iter().any(|runtime| !runtime.has_ended())
    }
}

/// The task that one `Locks` keeps in one runtime.
pub(super) struct IdleTask {
    task: AbortHandle,
    runtime: Handle,
    /// The number of the runtime's tasks before the store closed.
    earlier_count: usize,
}

impl IdleTask {
    /// Waits for the task to notice that the store has closed, so that a test for leaked tasks does not find it.
    pub(super) async fn ended(self) {
        yield_until(IDLE_TASK_LIMIT, || self.task.is_finished()).await;
        // A worker marks a task as finished shortly before it stops counting that task.
        yield_until(TASK_COUNT_LIMIT, || self.runtime.metrics().num_alive_tasks() < self.earlier_count).await;
    }
}

/// Lets other tasks run until `is_done`, for at most `limit`.
///
/// This future keeps waking itself, because zklock's timer has stopped and the runtime may have none. Tokio's
/// `yield_now` would hang under another executor that blocks a worker.
async fn yield_until(limit: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    poll_fn(|context| {
        if is_done() || Instant::now() >= deadline {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// What all `Locks` know about one of the application's runtimes.
struct Runtime {
    id: RuntimeId,
    has_ended: AtomicBool,
    waits: Mutex<Waits>,
}

/// The time for which at least one thread has waited at the end of a runtime.
struct Waits {
    total: Duration,
    counted_until: Instant,
}

impl Runtime {
    fn with_id(id: RuntimeId) -> Arc<Self> {
        // The list is process-wide, because all `Locks` of a runtime share one limit.
        static ALL: Mutex<Vec<Weak<Runtime>>> = Mutex::new(Vec::new());

        let mut all = ALL.lock();
        all.retain(|runtime| runtime.strong_count() > 0);
        if let Some(known) = all.iter().filter_map(Weak::upgrade).find(|runtime| runtime.id == id) {
            return known;
        }

        let waits = Mutex::new(Waits { total: Duration::ZERO, counted_until: Instant::now() });
        let runtime = Arc::new(Self { id, has_ended: AtomicBool::new(false), waits });
        all.push(Arc::downgrade(&runtime));
        runtime
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Sleeps until the next poll, or returns `false` if the waits of this runtime have reached their limit.
    /// This is real time, which a test cannot pause.
    fn sleep_within_limit(&self) -> bool {
        if self.waits.lock().total >= LIMIT {
            return false;
        }

        let start = Instant::now();
        thread::sleep(POLL_INTERVAL);

        // Several workers can wait at once, and that time must count only once.
        let mut waits = self.waits.lock();
        let now = Instant::now();
        let uncounted = now.duration_since(start.max(waits.counted_until));
        waits.total += uncounted;
        waits.counted_until = now;
        true
    }
}

/// Waits for the pending releases when the runtime drops the task that owns this value.
struct WaitOnDrop(Option<(Weak<PendingReleases>, Arc<Runtime>)>);

impl WaitOnDrop {
    fn cancel(mut self) {
        self.0 = None;
    }
}

impl Drop for WaitOnDrop {
    fn drop(&mut self) {
        let Some((releases, runtime)) = &self.0 else { return };
        runtime.has_ended.store(true, Ordering::SeqCst);
        if let Some(releases) = releases.upgrade() {
            releases.idle_tasks.lock().remove(&runtime.id);
            releases.wait(runtime);
        }
    }
}
