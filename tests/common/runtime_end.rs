//! Runtimes that end while their locks are in a store behind a proxy.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use zklock::{Guard, Locks};
use zklock_fixtures::{Outcome, PATIENCE, World, queued, with_long_limits};
use zklock_testkit::{Direction, Proxy};

pub(crate) const PATH: &str = "/newsletter";

/// The longest time for which the end of a runtime waits.
pub(crate) const LIMIT: Duration = Duration::from_secs(1);

/// Returns a runtime of each kind.
pub(crate) fn runtimes() -> Outcome<[Runtime; 2]> {
    Ok([
        Builder::new_current_thread().enable_all().build()?,
        Builder::new_multi_thread().worker_threads(2).enable_all().build()?,
    ])
}

/// Ends `runtime`, and returns how long that took.
pub(crate) fn end(runtime: Runtime) -> Duration {
    let start = Instant::now();
    drop(runtime);
    start.elapsed()
}

/// A store, a proxy through which the program under test reaches it, and an observer with a direct connection.
pub(crate) struct Scene {
    pub(crate) observer: Locks,
    pub(crate) proxy: Proxy,
    pub(crate) world: World,
    pub(crate) runtime: Runtime,
}

impl Scene {
    pub(crate) fn new(world: impl Future<Output = Outcome<World>>) -> Outcome<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let world = runtime.block_on(world)?;
        let proxy = runtime.block_on(Proxy::start(world.url()))?;
        let observer = runtime.block_on(with_long_limits(&world.url()).connect())?;
        Ok(Self { observer, proxy, world, runtime })
    }

    pub(crate) async fn connect(&self) -> Outcome<Locks> {
        Ok(with_long_limits(&self.proxy.url(&self.world.url())).await?)
    }

    /// Delays the release, so that the observer would overtake it if the runtime did not wait.
    pub(crate) fn release_slowly(&self, guard: Guard) {
        self.proxy.delay(Duration::from_millis(200), Direction::ToServer);
        drop(guard);
    }

    /// Silences the store, and ends a runtime that waits in vain for its release.
    pub(crate) fn stall(&self, locks: &Locks) -> Outcome {
        let [runtime, _] = runtimes()?;
        let guard = runtime.block_on(locks.mutex("/orders/1").acquire())?;
        self.proxy.black_hole(Direction::ToServer);
        runtime.block_on(async { drop(guard) });
        assert!(end(runtime) >= LIMIT);
        Ok(())
    }

    pub(crate) fn recover(&self, locks: &Locks) {
        self.proxy.let_through();
        assert!(self.runtime.block_on(locks.flush(PATIENCE)));
    }

    pub(crate) fn end_and_expect_entries(&self, runtime: Runtime, expected: usize) -> Outcome {
        let waited = end(runtime);
        let entries = self.runtime.block_on(self.observer.inspect(PATH))?;
        // On a slow machine, the release may need more time than the runtime waits.
        assert!(entries.len() == expected || waited >= LIMIT, "after {waited:?}, the queue was {entries:#?}");

        self.proxy.delay(Duration::ZERO, Direction::ToServer);
        self.runtime.block_on(queued(&self.observer, PATH, expected))
    }
}
