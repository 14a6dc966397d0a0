//! Limits the life of a task whose runtime may no longer poll it.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use tokio::runtime::Handle;

use crate::{
    boxed::{BoxFuture, boxed},
    sync::Mutex,
};

/// How long a watched task may exist. This exceeds the time limit of an attempt to take transaction locks,
/// so on a runtime that is running, the attempt ends by itself first. A cancelled BEGIN rolls back at once.
const LIFETIME: Duration = Duration::from_secs(2);

/// Spawns `work` on `runtime`, and drops it on the `background` runtime if it is unfinished after [`LIFETIME`].
///
/// This is for work that may have a database lock which the reaper cannot release. A single-threaded
/// runtime neither polls nor aborts its tasks outside `block_on`, so such a lock could stay taken forever.
pub(crate) fn spawn_watched(runtime: &Handle, background: &Handle, work: BoxFuture<'static, ()>) {
    let slot = Arc::new(Mutex::new(Some(work)));
    let watched = Arc::downgrade(&slot);

    let mut task = runtime.spawn(boxed(poll_fn(move |context| {
        // The work leaves its slot during a poll, so that the background thread never waits for that poll.
        let Some(mut work) = slot.lock().take() else { return Poll::Ready(()) };
        let poll = work.as_mut().poll(context);
        if poll.is_pending() {
            *slot.lock() = Some(work);
        }
        poll
    })));

    background.spawn(boxed(async move {
        if tokio::time::timeout(LIFETIME, &mut task).await.is_err() {
            // If a poll is running, the slot is empty, and the abort drops the work right after that poll.
            task.abort();
            drop(watched.upgrade().and_then(|slot| slot.lock().take()));
        }
    }));
}
