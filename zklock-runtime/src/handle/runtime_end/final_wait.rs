//! Postpones the wait for the releases until an ending runtime has dropped all its tasks.
//!
//! The last step of that end joins the threads of the blocking pool, which include the workers (`BlockingPool::shutdown`
//! in Tokio 1.55.1). The wait therefore runs in the destructor of a thread-local variable of those threads.
//! `tests/shutdown/runtime_end.rs` checks this with each kind of runtime.

use std::{
    cell::RefCell,
    mem::DropGuard,
    sync::{Arc, Weak},
};

use tokio::runtime::{Handle, RuntimeFlavor};

use super::{PendingReleases, runtime::Runtime};

thread_local! {
    /// The waits that run when this thread exits, with at most one for each `Locks`.
    static AT_EXIT: RefCell<Waits> = const { RefCell::new(Waits(Vec::new())) };
}

/// Makes the end of `runtime`, which has begun, wait for `releases` after its last task.
pub(super) fn schedule(releases: &Arc<PendingReleases>, runtime: &Arc<Runtime>) {
    if !releases.may_wait() || releases.count() == 0 {
        return;
    }

    let wait = Wait { releases: Arc::downgrade(releases), runtime: runtime.clone() };
    if !wait.run_at_exit() {
        return;
    }

    // A `current_thread` runtime drops its tasks on the application's thread, which does not exit. It shuts its
    // blocking pool down afterwards.
    match Handle::try_current() {
        Ok(handle) if handle.runtime_flavor() == RuntimeFlavor::CurrentThread => {
            // A pool that is shutting down drops its queued tasks without running them, so the thread that drops the
            // guard gets the wait.
            let wait = DropGuard::new(wait, |wait| _ = wait.run_at_exit());
            handle.spawn_blocking(move || drop(wait));
        }
        Ok(_) => {}
        Err(_) => wait.run(),
    }
}

#[derive(Clone)]
struct Wait {
    releases: Weak<PendingReleases>,
    runtime: Arc<Runtime>,
}

impl Wait {
    /// Makes this thread wait when it exits, and returns whether that is new. An exiting thread waits at once.
    fn run_at_exit(&self) -> bool {
        AT_EXIT.try_with(|waits| waits.borrow_mut().insert(self)).unwrap_or_else(|_| {
            self.run();
            false
        })
    }

    fn run(&self) {
        if let Some(releases) = self.releases.upgrade() {
            releases.wait(&self.runtime);
        }
    }
}

struct Waits(Vec<Wait>);

impl Waits {
    /// Returns `false` if the list already has `wait`.
    fn insert(&mut self, wait: &Wait) -> bool {
        let has_same_locks = |other: &Wait| other.releases.ptr_eq(&wait.releases);
        if self.0.iter().any(|other| has_same_locks(other) && other.runtime.id == wait.runtime.id) {
            return false;
        }

        // A thread of the application can end any number of runtimes.
        self.0.retain(|other| other.releases.strong_count() > 0 && !has_same_locks(other));
        self.0.push(wait.clone());
        true
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.0.iter().for_each(Wait::run);
    }
}
