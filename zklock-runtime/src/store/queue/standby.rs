use std::{
    future::ready,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Waker},
};

use crate::{error::Error, hold::Hold, store::BoxFuture};

type InLine = BoxFuture<Result<Arc<Hold>, Error>>;

/// The wait in line of a call whose transaction first tries to take the lock by itself. It begins when that try fails, or when a
/// later call of this process would otherwise get ahead.
pub(crate) struct Standby(Mutex<Option<InLine>>);

impl Standby {
    pub(crate) fn new(in_line: InLine) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(in_line))))
    }

    /// Gets in line, which its first poll does. Its owner polls it again after the try.
    pub(super) fn join(&self) {
        if let Some(in_line) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)
            && let Poll::Ready(answer) = in_line.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            *in_line = Box::pin(ready(answer));
        }
    }

    /// For its owner, once.
    pub(crate) fn take(self: Arc<Self>) -> InLine {
        let in_line = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        in_line.unwrap_or_else(|| Box::pin(ready(Err(Error::Closed))))
    }
}
