use std::{
    future::Future,
    time::{Duration, Instant},
};

/// The interface that each Rust contestant implements for the workloads.
pub(super) trait Locker: Clone + Send + Sync + 'static {
    type Held: Send;

    /// Whether `acquire` creates a missing path. If not, the cold workload reuses one prepared
    /// path.
    const MAKES_PATHS: bool = true;

    /// Creates anything that `path` needs before the measurement starts.
    fn prepare(&self, path: &str) -> impl Future<Output = anyhow::Result<()>> + Send {
        let _ = path;
        async { Ok(()) }
    }

    fn acquire(&self, path: &str) -> impl Future<Output = anyhow::Result<Self::Held>> + Send;

    /// Like `acquire`, but without a limit on how long the lock may be held.
    fn acquire_for_long(&self, path: &str) -> impl Future<Output = anyhow::Result<Self::Held>> + Send {
        self.acquire(path)
    }

    fn release(&self, held: Self::Held) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Releases the lock and waits until the server has processed the release.
    fn release_and_settle(&self, held: Self::Held) -> impl Future<Output = anyhow::Result<()>> + Send {
        async {
            self.release(held).await?;
            self.settled().await
        }
    }

    /// Waits until the server has processed all earlier releases.
    fn settled(&self) -> impl Future<Output = anyhow::Result<()>> + Send {
        async { Ok(()) }
    }

    /// Acquires and releases the locks of all `paths` in batches until `end`, without spawning
    /// tasks. Returns the latency of each acquire, or `None` if this contestant must be run with
    /// tasks.
    fn cycle_together(
        &self,
        paths: &[String],
        end: Instant,
    ) -> impl Future<Output = anyhow::Result<Option<Vec<Duration>>>> + Send {
        let _ = (paths, end);
        async { Ok(None) }
    }

    /// Returns a number that increases in queue order, or `None` if the lock does not expose its
    /// order.
    fn position(&self, held: &Self::Held) -> Option<u128> {
        let _ = held;
        None
    }

    /// Returns the number of waiting tasks, or `None` if the lock does not expose it.
    fn waiting(&self) -> Option<usize> {
        None
    }

    fn close(self) -> impl Future<Output = ()> + Send {
        async {}
    }
}
