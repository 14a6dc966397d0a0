use std::{
    fmt,
    future::poll_fn,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use tokio::sync::oneshot;

use crate::{error::Error, hold::Hold};

/// Where the answer to one `acquire` goes. Grants and failures may come from several threads: whoever is first
/// answers, and there is one answer.
pub(super) struct Outlet {
    sender: Mutex<Option<oneshot::Sender<Answer>>>,
    is_over: AtomicBool,
}

pub(super) type Answer = Result<Arc<Hold>, Error>;

impl Outlet {
    pub(super) fn new() -> (Self, oneshot::Receiver<Answer>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender: Mutex::new(Some(sender)), is_over: AtomicBool::new(false) }, receiver)
    }

    /// Takes the right to answer.
    pub(super) fn take(&self) -> Option<oneshot::Sender<Answer>> {
        self.ends();
        self.sender().take()
    }

    /// The caller is gone.
    pub(super) fn ends(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// Whether it was answered, or the caller is gone; to be asked of many at a time, since it takes no lock.
    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Answers, if nobody has. What nobody takes is dropped, and a hold with it, which gives it back.
    pub(super) fn answer(&self, answer: Answer) {
        if let Some(sender) = self.take() {
            let _ = sender.send(answer);
        }
    }

    /// Whether somebody still waits for the answer.
    pub(super) fn is_open(&self) -> bool {
        self.sender().as_ref().is_some_and(|sender| !sender.is_closed())
    }

    /// Resolves when nobody does. For one task at a time. Cancel-safe.
    pub(super) async fn closed(&self) {
        poll_fn(|context| match &mut *self.sender() {
            Some(sender) => sender.poll_closed(context),
            None => Poll::Ready(()),
        })
        .await;
    }

    fn sender(&self) -> MutexGuard<'_, Option<oneshot::Sender<Answer>>> {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Outlet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outlet").field("is_open", &self.is_open()).finish()
    }
}

/// Grants, in company: the waker of a caller may panic, or a subscriber, and the others must have their turns all the same.
/// What became of the hold is known by then, or told by its drop.
pub(super) fn unless_it_panics<E>(grant: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
    panic::catch_unwind(AssertUnwindSafe(grant)).unwrap_or(Ok(()))
}
