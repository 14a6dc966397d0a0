use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle, sync::watch, time::Instant};

use super::Tick;

/// A clock for locks in memory that a test moves on, to see overruns and the end of waits without waiting.
///
/// It shows the time of the Tokio runtime in which it was made, plus what was skipped by [`advance`](Self::advance). So it
/// also follows Tokio's paused time. Clones are the same clock.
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
    /// What it showed at `began`, plus all that was skipped since.
    base: watch::Sender<Tick>,
}

/// `advance` stops here, after centuries, so that the clock never reaches the deadline of a lock without a limit.
const LATEST: Tick = Tick::from_nanos(u64::MAX / 2);

impl TestClock {
    /// A clock that follows the current Tokio runtime.
    ///
    /// # Panics
    ///
    /// Outside of a Tokio runtime, or in one without timers.
    #[expect(clippy::new_without_default, reason = "it needs a runtime")]
    #[track_caller]
    pub fn new() -> Self {
        // By way of a timer, so that a runtime without timers panics here and not in a background task.
        let began = tokio::time::sleep(Duration::ZERO).deadline();
        Self(Arc::new(Inner { runtime: Handle::current(), began, base: watch::Sender::new(Tick::now()) }))
    }

    /// Skips `time`. Guards see it at once; bodies and waiters whose limit has passed are woken when the runtime next runs.
    /// Tokio's own timers, and those of a database, do not move.
    pub fn advance(&self, time: Duration) {
        self.0.base.send_modify(|base| *base = (*base + time).min(LATEST));
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    #[cold]
    pub(super) fn now(&self) -> Tick {
        // Tokio tells the time of the current runtime, and a guard may be on any thread.
        let _context = self.0.runtime.enter();
        *self.0.base.borrow() + self.0.began.elapsed()
    }

    /// Resolves at `tick`, or when the clock is advanced.
    pub(super) async fn nap(&self, tick: Tick) {
        let mut base = self.0.base.subscribe();
        drop(tokio::time::timeout(tick.since(self.now()), base.changed()).await);
    }
}
