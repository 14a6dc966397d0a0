//! Polls a future on the calling thread, while one shared thread drives its timers and sockets.
//!
//! `Runtime::block_on` would panic inside another runtime, and inside itself.

use std::{
    io, mem,
    pin::pin,
    sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, mpsc},
    task::{Context, Poll, Wake, Waker},
    thread::{self, ThreadId},
};

use tokio::runtime::{Builder, EnterGuard, Handle};

/// Polls `future` until it has finished, and blocks this thread in between.
pub(super) fn poll_here<F: Future>(future: F) -> F::Output {
    // A Tokio task gets a budget of 128 operations for each poll. If this thread is in the middle of such a
    // poll, the budget is never refilled, and a future that respects it would hang.
    let mut future = pin!(tokio::task::unconstrained(future));
    let signal = Arc::new(Signal::default());
    let waker = Waker::from(signal.clone());
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => signal.wait(),
        }
    }
}

/// Wakes one blocked call. `thread::park` has one token for the whole thread, so it could consume a wake-up
/// that is meant for the caller.
#[derive(Default)]
struct Signal {
    is_woken: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    fn wait(&self) {
        let is_woken = self.is_woken.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.changed.wait_while(is_woken, |is_woken| !mem::take(is_woken)));
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        *self.is_woken.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_one();
    }
}

/// Makes the shared runtime the current one of this thread, and starts that runtime at the first call.
///
/// The caller's own runtime would not do, because the caller may be blocking its only thread. Nor would the
/// thread of a `Locks`, whose heartbeats must never wait for a user's task.
pub(super) fn enter_runtime() -> EnterGuard<'static> {
    // The runtime is process-wide and never stops, because a pool or a connection that `wait` has returned
    // needs it for as long as the application keeps that value.
    static RUNTIME: OnceLock<(Handle, ThreadId)> = OnceLock::new();

    let (runtime, its_thread) = RUNTIME.get_or_init(|| {
        start_runtime()
            .unwrap_or_else(|error| panic!("zklock cannot start its thread for blocking calls: {error}"))
    });
    assert!(
        thread::current().id() != *its_thread,
        "a task that was spawned inside `zklock::blocking::wait` cannot make a blocking call, because it runs on \
         the thread that serves all such calls; use `.await` or `spawn_blocking`"
    );
    runtime.enter()
}

fn start_runtime() -> io::Result<(Handle, ThreadId)> {
    let (sender, started) = mpsc::channel();
    let thread = thread::Builder::new().name("zklock-blocking".into()).spawn(move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                drop(sender.send(Ok(runtime.handle().clone())));
                runtime.block_on(std::future::pending::<()>());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    Ok((started.recv().map_err(io::Error::other)??, thread.thread().id()))
}
