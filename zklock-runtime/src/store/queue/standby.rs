//! Keeps a caller's position in the queue while it attempts a transaction lock.

use std::{
    future::ready,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Waker},
};

use crate::{error::Error, hold::Hold, store::BoxFuture};

type Wait = BoxFuture<Result<Arc<Hold>, Error>>;

/// A wait in the queue that is prepared, but not started, while the caller attempts a transaction
/// lock. The wait starts when that attempt fails, or when a later call of this process would
/// otherwise overtake the caller.
pub(crate) struct Standby(Mutex<Option<Wait>>);

impl Standby {
    pub(crate) fn new(wait: Wait) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(wait))))
    }

    /// Starts the wait by polling it once, which adds the queue entry. The no-op waker is enough,
    /// because the owner polls the future again after its attempt.
    pub(super) fn join(&self) {
        if let Some(wait) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)
            && let Poll::Ready(reply) = wait.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            *wait = Box::pin(ready(reply));
        }
    }

    /// Returns the wait to the call that owns it. It must be called only once.
    pub(crate) fn take(self: Arc<Self>) -> Wait {
        let wait = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        wait.unwrap_or_else(|| Box::pin(ready(Err(Error::Closed))))
    }
}
