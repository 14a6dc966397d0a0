//! A clock that tests can advance.

use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle, sync::watch, time::Instant};

use super::Tick;

/// A clock that a test can advance, to trigger timeouts of in-memory locks without sleeping.
///
/// It shows the time of the Tokio runtime in which it was created, plus the time skipped with
/// [`advance`](Self::advance). It therefore also follows Tokio's paused time. Clones share one
/// clock.
///
/// Give the same clock to every `Locks` in a test, and let only one time limit expire per `advance`. The clock does
/// not affect fencing tokens or the `keep` of `once`. Such a `Locks` has no background thread, so a body that blocks
/// past its `timeout` keeps its transaction open, although it cannot commit.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use std::time::Duration;
/// use zklock::{Locks, TestClock};
///
/// let clock = TestClock::new();
/// let locks = Locks::builder("memory:").test_clock(&clock).await?;
/// let guard = locks.mutex("/jobs/nightly").timeout(Duration::from_hours(1)).acquire().await?;
/// clock.advance(Duration::from_hours(1));
/// assert!(!guard.is_held());
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct TestClock(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    runtime: Handle,
    began: Instant,
    /// The clock's reading at `began`, plus all the time that `advance` has skipped.
    base: watch::Sender<Tick>,
}

/// The latest time to which `advance` can move the clock. Locks without a timeout have the deadline
/// `Tick::NEVER`, so they would time out if the clock ever reached that value.
const LATEST: Tick = Tick::from_nanos(u64::MAX / 2);

impl TestClock {
    /// Creates a clock that follows the current Tokio runtime.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime, or if the runtime has no timers.
    #[expect(clippy::new_without_default, reason = "it needs a runtime")]
    #[track_caller]
    pub fn new() -> Self {
        // Creating a timer makes a runtime without timers panic here, instead of later in a
        // background task.
        let began = tokio::time::sleep(Duration::ZERO).deadline();
        Self(Arc::new(Inner { runtime: Handle::current(), began, base: watch::Sender::new(Tick::now()) }))
    }

    /// Moves the clock forward by `time`.
    ///
    /// Guards see the new time immediately. Bodies and waiters whose limit has passed are woken
    /// when the runtime next runs. Tokio's own timers and a database's timers are not affected.
    pub fn advance(&self, time: Duration) {
        self.0.base.send_modify(|base| *base = (*base + time).min(LATEST));
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    #[cold]
    pub(super) fn now(&self) -> Tick {
        // Tokio's `Instant` reads the clock of the current runtime, and the caller may be on any
        // thread.
        let _context = self.0.runtime.enter();
        *self.0.base.borrow() + self.0.began.elapsed()
    }

    /// Sleeps until `tick`, or until the clock is advanced.
    pub(super) async fn nap(&self, tick: Tick) {
        let mut base = self.0.base.subscribe();
        drop(tokio::time::timeout(tick.since(self.now()), base.changed()).await);
    }
}
