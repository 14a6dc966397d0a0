//! The thread that runs heartbeats, the reaper and timers.

use std::{io, mem::DropGuard, sync::Arc, thread, time::Duration};

use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{oneshot, watch},
};

use crate::{
    background::{
        clock::{Clock, TestClock, Tick},
        timers::Timers,
    },
    boxed::boxed,
    sync::Mutex,
};

/// How long the thread waits for its blocking calls, such as DNS lookups, when it shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The background thread of a `Locks`, which runs a single-threaded Tokio runtime.
///
/// Heartbeats, the enforcement of lock timeouts and the connections that abort transactions all run
/// here. They cannot run on the user's runtime, because the user's function may block that runtime,
/// or a test may drop it.
#[derive(Debug)]
pub(crate) struct Background {
    handle: Handle,
    timers: Arc<Timers>,
    /// Dropping this sender stops the thread.
    stop: Mutex<Option<oneshot::Sender<()>>>,
    /// The thread drops the matching sender just before it exits.
    running: watch::Receiver<()>,
}

impl Background {
    pub(crate) fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (alive, running) = watch::channel(());

        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (timers, task) = Timers::new(Clock::System);
        handle.spawn(boxed(task));

        // If the thread cannot be spawned, the runtime is dropped inside the caller's async task. A plain
        // drop would panic there, so the guard shuts the runtime down without waiting.
        let runtime = DropGuard::new(runtime, Runtime::shutdown_background);
        thread::Builder::new().name("zklock".into()).spawn(move || {
            let runtime = DropGuard::dismiss(runtime);
            // The receiver resolves with an error when the sender is dropped, which is the stop
            // signal.
            let _ = runtime.block_on(stopped);
            // A DNS lookup that hangs must not keep the thread alive forever.
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            drop(alive);
        })?;

        Ok(Self { handle, timers, stop: Mutex::new(Some(stop)), running })
    }

    /// Runs the background tasks on the test's own runtime instead of a new thread. Tokio advances
    /// paused time only for the timers of the runtime that is paused.
    pub(crate) fn of_test(clock: &TestClock) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let (alive, running) = watch::channel(());
        let handle = clock.runtime().clone();
        let (timers, task) = Timers::new(Clock::Test(clock.clone()));
        handle.spawn(boxed(async move {
            tokio::select! {
                _ = stopped => {}
                () = task => {}
            }
            drop(alive);
        }));
        Self { handle, timers, stop: Mutex::new(Some(stop)), running }
    }

    /// Spawns `task`, and cancels it when the background thread stops.
    pub(crate) fn serve(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut running = self.running.clone();
        self.handle.spawn(boxed(async move {
            tokio::select! {
                _ = running.changed() => {}
                () = task => {}
            }
        }));
    }

    pub(crate) fn clock(&self) -> &Clock {
        self.timers.clock()
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn timers(&self) -> &Arc<Timers> {
        &self.timers
    }

    /// Sleeps until `tick`. The background thread drives the timer, so any runtime can await it.
    pub(crate) async fn sleep_until(&self, tick: Tick) {
        self.timers.sleep_until(tick).await;
    }

    /// Runs the future `last`, and then stops the thread.
    pub(crate) fn stop_after(&self, last: impl Future<Output = ()> + Send + 'static) {
        if let Some(stop) = self.stop.lock().take() {
            self.handle.spawn(boxed(async move {
                last.await;
                drop(stop);
            }));
        }
    }

    /// Waits until the thread has dropped its runtime and all of its tasks.
    pub(crate) async fn ended(&self) {
        let mut running = self.running.clone();
        // No value is ever sent, so this loop ends when the sender is dropped.
        while running.changed().await.is_ok() {}
    }
}
