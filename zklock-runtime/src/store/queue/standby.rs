//! Keeps a caller's position in the queue while it attempts a transaction lock.

use std::{
    future::ready,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Waker},
};

use crate::{error::Error, hold::Hold, store::BoxFuture};

type InLine = BoxFuture<Result<Arc<Hold>, Error>>;

/// A wait in the queue that is prepared, but not started, while the caller attempts a transaction
/// lock. The wait starts when that attempt fails, or when a later call of this process would
/// otherwise overtake the caller.
pub(crate) struct Standby(Mutex<Option<InLine>>);

impl Standby {
    pub(crate) fn new(in_line: InLine) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(in_line))))
    }

    /// Starts the wait by polling it once, which adds the queue entry. The no-op waker is enough,
    /// because the owner polls the future again after its attempt.
    pub(super) fn join(&self) {
        if let Some(in_line) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)
            && let Poll::Ready(answer) = in_line.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            *in_line = Box::pin(ready(answer));
        }
    }

    /// Returns the wait to the call that owns it. It must be called only once.
    pub(crate) fn take(self: Arc<Self>) -> InLine {
        let in_line = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        in_line.unwrap_or_else(|| Box::pin(ready(Err(Error::Closed))))
    }
}
