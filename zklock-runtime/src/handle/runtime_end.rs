//! Makes the end of an application's runtime wait for the pending releases (G5).
//!
//! A call returns before the store has removed its queue entry. A program that then returns from `main` would
//! exit before the background thread has sent the removal, and its lock would stay taken for `session_timeout`.
//!
//! Tokio has no hook for the end of a runtime, but it drops all tasks then. Each runtime that uses a `Locks`
//! therefore gets an idle task, which owns a [`WaitOnDrop`]. Tokio drops its tasks in no particular order, so a
//! guard or a waiter that it drops after that task waits for its own removal. A running runtime never blocks.

use std::{
    process,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::{
    runtime::{Handle, Id},
    sync::watch,
};

use crate::{boxed::boxed, store::Store, sync::Mutex};

/// How long the end of one runtime waits, for all `Locks` together.
const LIMIT: Duration = Duration::from_secs(1);

/// Polling spares every release the cost of a notification.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// The pending releases of one `Locks`, and the runtimes whose end waits for them.
pub(crate) struct PendingReleases {
    /// This reference is weak, because a runtime that is not running would otherwise keep a closed store.
    store: Weak<dyn Store>,
    /// The process that runs the store's thread. A forked child has nothing to wait for.
    process: u32,
    session: watch::Sender<Session>,
    runtimes: Mutex<Vec<Arc<Runtime>>>,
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
        })
    }

    /// Makes the end of the current runtime wait for the removals that have been requested so far. If that
    /// runtime is already ending, this method waits for them itself.
    pub(crate) fn finish_before_runtime_ends(self: &Arc<Self>) {
        let Ok(handle) = Handle::try_current() else { return };

        let mut runtimes = self.runtimes.lock();
        if let Some(runtime) = runtimes.iter().find(|runtime| runtime.id == handle.id()) {
            if runtime.has_ended() {
                let runtime = runtime.clone();
                drop(runtimes);
                self.wait(&runtime);
            }
            return;
        }

        let runtime = Runtime::with_id(handle.id());
        runtimes.retain(|other| !other.has_ended());
        runtimes.push(runtime.clone());
        // If the runtime is ending, `spawn` drops the task at once, which locks this mutex again.
        drop(runtimes);

        let mut session = self.session.subscribe();
        let wait_on_drop = WaitOnDrop(Some((Arc::downgrade(self), runtime)));
        handle.spawn(boxed(async move {
            let _ = session.wait_for(|session| *session == Session::Closed).await;
            wait_on_drop.cancel();
        }));
    }

    /// Closes the store, which also ends the idle tasks.
    pub(super) async fn close(&self, store: &dyn Store) {
        if store.deletes().pending > 0 {
            self.session.send_replace(Session::ClosingWithEntries);
        }
        store.close().await;
        self.session.send_replace(Session::Closed);
    }

    /// Blocks this thread until no removal is pending, or until the deadline of `runtime`.
    fn wait(&self, runtime: &Runtime) {
        if self.process != process::id() {
            return;
        }

        let mut earlier = usize::MAX;
        loop {
            let pending = self.count();
            // While other runtimes keep releasing locks, the count may never reach zero. They wait in turn.
            let is_still_in_use = pending > earlier && self.has_running_runtime();
            if pending == 0 || is_still_in_use || Instant::now() >= runtime.deadline() {
                return;
            }

            earlier = pending;
            thread::sleep(POLL_INTERVAL);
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

/// What all `Locks` know about one of the application's runtimes.
struct Runtime {
    id: Id,
    has_ended: AtomicBool,
    deadline: OnceLock<Instant>,
}

impl Runtime {
    fn with_id(id: Id) -> Arc<Self> {
        // The list is process-wide, because all `Locks` of a runtime share one deadline.
        static ALL: Mutex<Vec<Weak<Runtime>>> = Mutex::new(Vec::new());

        let mut all = ALL.lock();
        all.retain(|runtime| runtime.strong_count() > 0);
        if let Some(known) = all.iter().filter_map(Weak::upgrade).find(|runtime| runtime.id == id) {
            return known;
        }

        let runtime = Arc::new(Self { id, has_ended: AtomicBool::new(false), deadline: OnceLock::new() });
        all.push(Arc::downgrade(&runtime));
        runtime
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Returns the end of all waits. The first wait starts the time, which a test cannot pause.
    fn deadline(&self) -> Instant {
        *self.deadline.get_or_init(|| Instant::now() + LIMIT)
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
            releases.wait(runtime);
        }
    }
}
