//! Wakes a waiter, whether or not it has a task.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
};

/// Notifies a waiter that its position in the queue may have changed. If the waiting call has a
/// task, that task is woken. Otherwise a callback receives the call `C` and spawns a task for it.
pub(crate) struct Notifier<C>(Mutex<Listener<C>>);

enum Listener<C> {
    None,
    /// A notification is stored for the next listener.
    Notified,
    /// A call that waits without a task, and the function that spawns a task for it.
    Call(Arc<C>, fn(&Arc<C>)),
    Task(Waker),
}

impl<C> Default for Notifier<C> {
    fn default() -> Self {
        Self(Mutex::new(Listener::None))
    }
}

impl<C> Notifier<C> {
    /// Notifies the waiter. This is safe on any thread, and while the mutex of the waiter's queue
    /// is held.
    pub(crate) fn notify(&self) {
        let listener = std::mem::replace(&mut *self.listener(), Listener::Notified);
        match listener {
            Listener::None | Listener::Notified => {}
            Listener::Call(call, tell) => tell(&call),
            Listener::Task(waker) => waker.wake(),
        }
    }

    /// Signals that the lock was granted, and wakes the waiter's task if it has one. A call without
    /// a task needs no signal, because it receives the lock through its reply channel.
    pub(crate) fn finish(&self) {
        let listener = std::mem::replace(&mut *self.listener(), Listener::Notified);
        if let Listener::Task(waker) = listener {
            waker.wake();
        }
    }

    /// Arranges for `tell(call)` to run on the next notification. Returns `false`, and registers
    /// nothing, if a notification is already stored.
    pub(crate) fn register(&self, call: &Arc<C>, tell: fn(&Arc<C>)) -> bool {
        let mut listener = self.listener();
        match *listener {
            Listener::Notified => false,
            Listener::None | Listener::Call(..) | Listener::Task(_) => {
                let replaced = std::mem::replace(&mut *listener, Listener::Call(call.clone(), tell));
                drop(listener);
                drop(replaced);
                true
            }
        }
    }

    /// Waits for a notification and consumes it. Only one task may wait at a time. Cancel-safe.
    pub(crate) async fn notified(&self) {
        poll_fn(|context| {
            let mut listener = self.listener();
            if let Listener::Notified = *listener {
                *listener = Listener::None;
                return Poll::Ready(());
            }
            let replaced = std::mem::replace(&mut *listener, Listener::Task(context.waker().clone()));
            drop(listener);
            drop(replaced);
            Poll::Pending
        })
        .await;
    }

    fn listener(&self) -> MutexGuard<'_, Listener<C>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
