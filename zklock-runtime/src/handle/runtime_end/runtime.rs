//! The time for which the end of one runtime may wait.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::runtime::Id;

use crate::sync::Mutex;

/// How long the end of one runtime waits in total, for all `Locks` together.
const LIMIT: Duration = Duration::from_secs(1);

/// Polling spares every release the cost of a notification.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// An ended runtime is remembered for this multiple of the time that it has waited.
const MEMORY_FACTOR: u32 = 60;

/// What all `Locks` know about one of the application's runtimes.
pub(super) struct Runtime {
    pub(super) id: Id,
    has_ended: AtomicBool,
    waits: Mutex<Waits>,
}

/// The time for which at least one thread has waited at the end of a runtime.
struct Waits {
    total: Duration,
    counted_until: Instant,
}

impl Runtime {
    pub(super) fn with_id(id: Id) -> Arc<Self> {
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

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    pub(super) fn mark_as_ended(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    /// Returns `false` once this runtime can be forgotten.
    ///
    /// A blocking task can drop a guard long after the other tasks, and must not get the used time again. Tokio
    /// does not report when the last such task has ended. The period therefore grows with the used time, which keeps
    /// the list short in a program that ends many runtimes.
    pub(super) fn may_still_wait(&self) -> bool {
        let waits = self.waits.lock();
        !self.has_ended() || waits.counted_until.elapsed() < waits.total * MEMORY_FACTOR
    }

    /// Sleeps until the next poll, or returns `false` if the waits of this runtime have reached their limit.
    /// This is real time, which a test cannot pause.
    pub(super) fn sleep_within_limit(&self) -> bool {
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
