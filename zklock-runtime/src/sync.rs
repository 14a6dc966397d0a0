//! A mutex without poisoning, and waiting for a condition.

use std::sync::{MutexGuard, PoisonError};

use tokio::sync::Notify;

/// A `std::sync::Mutex` that stays usable after a thread has panicked while holding it.
///
/// Locks are released in destructors, which also run during a panic. If those destructors panicked
/// on a poisoned mutex, the process would abort.
///
/// `parking_lot` has no poisoning either, but it keeps the waiters of all mutexes in one global table. A
/// forked child can inherit a locked part of that table, and would then hang on a mutex of its own.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until `is_done` returns true. Code that makes it true must then call `notify_waiters`.
pub(crate) async fn wait_until(changed: &Notify, is_done: impl Fn() -> bool) {
    loop {
        // A `Notified` receives `notify_waiters` from its creation on, so no change is missed.
        let notified = changed.notified();
        if is_done() {
            return;
        }
        notified.await;
    }
}

/// Returns the output of `work`, or `None` if `stop` completes first. If both are ready, `work` wins.
pub(crate) async fn race<T>(work: impl Future<Output = T>, stop: impl Future) -> Option<T> {
    tokio::select! {
        biased;
        output = work => Some(output),
        _ = stop => None,
    }
}
