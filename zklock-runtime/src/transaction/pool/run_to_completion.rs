//! Protects BEGIN and COMMIT from being cancelled halfway.
//!
//! In sqlx-mysql 0.9.1, `MySqlTransactionManager::begin` counts a transaction only after the reply,
//! so a cancelled BEGIN queues no rollback. The pool's `return_to_pool` in sqlx-core only sends a
//! ping, and the next borrower would write inside that transaction.
//! `a_begin_dropped_at_any_step_leaves_the_pool_clean` in `transaction/tests/cancelled.rs` tests
//! this.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    runtime::Handle,
    sync::oneshot::{self, Receiver, Sender, error::TryRecvError},
};

use super::watched_task::spawn_watched;
use crate::observe::SharedSpan;

/// A future whose work runs to completion even if the future is dropped.
///
/// The caller polls the work inline until the work sends its reply. When this future is dropped,
/// any remaining work is spawned as a task. Compared with spawning at the start, that saves two
/// thread switches.
pub(crate) struct RunToCompletion<T> {
    /// `None` once the work has finished or panicked.
    work: Option<Work>,
    reply: Receiver<T>,
    /// The runtime that the work runs in, regardless of which thread polls this future.
    runtime: Handle,
    /// The runtime that limits how long the work continues without its caller.
    watcher: Option<Handle>,
}

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

impl<T> RunToCompletion<T> {
    /// Creates the future. The `work` closure receives a sender for its result, and the channel
    /// closes if the caller drops this future.
    ///
    /// The work must send the result itself instead of passing the sender to another task. While
    /// the work is pending, the channel has no waker, so a result from another task would not wake
    /// the caller.
    pub(crate) fn new<F>(runtime: Handle, work: impl FnOnce(Sender<T>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, reply) = oneshot::channel();
        Self { work: Some(Box::pin(work(sender))), reply, runtime, watcher: None }
    }

    /// Makes the work run inside `span`, also after this future has been dropped.
    pub(crate) fn in_span(mut self, span: SharedSpan) -> Self {
        self.work = self.work.take().map(|work| span.instrument(work));
        self
    }

    /// Makes a drop of this future continue the work with [`spawn_watched`].
    pub(crate) fn watched_by(mut self, background: Handle) -> Self {
        self.watcher = Some(background);
        self
    }
}

/// Resolves to `None` if the work sends no reply, because it panicked or the runtime was shut down.
impl<T> Future for RunToCompletion<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        // Move the work out of `self` while polling it, so that it is never polled again after a
        // panic. The panic is caught and does not reach the caller, just as if the work ran in a
        // spawned task.
        if let Some(mut work) = this.work.take() {
            let _runtime = this.runtime.enter();
            if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
                this.work = Some(work);
            }
        }

        if this.work.is_some() {
            // Use `try_recv`, which registers no waker. The pending work has already registered
            // this task's waker. If the channel had it too, sending the reply would wake this
            // running task and cause a needless poll.
            match this.reply.try_recv() {
                Ok(reply) => return Poll::Ready(Some(reply)),
                Err(TryRecvError::Empty) => return Poll::Pending,
                // Return now, because polling the receiver after `Closed` would panic.
                Err(TryRecvError::Closed) => return Poll::Ready(None),
            }
        }

        Pin::new(&mut this.reply).poll(context).map(Result::ok)
    }
}

impl<T> Drop for RunToCompletion<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            // Close the channel before the work continues, so that the work sees that the caller is
            // gone.
            self.reply.close();
            match &self.watcher {
                Some(background) => spawn_watched(&self.runtime, background, work),
                None => drop(self.runtime.spawn(work)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::sync::Notify;

    use super::*;

    /// Work that waits for `before`, replies, waits for `after`, and then signals `done`.
    struct Steps {
        before: Notify,
        after: Notify,
        done: Notify,
    }

    static NEVER: Notify = Notify::const_new();

    impl Steps {
        const fn new() -> Self {
            Self { before: Notify::const_new(), after: Notify::const_new(), done: Notify::const_new() }
        }

        async fn run(&'static self, reply: Sender<bool>) {
            self.before.notified().await;
            let is_waited_for = !reply.is_closed();
            let _ = reply.send(is_waited_for);
            self.after.notified().await;
            self.done.notify_one();
        }

        fn start(&'static self) -> RunToCompletion<bool> {
            RunToCompletion::new(Handle::current(), |reply| self.run(reply))
        }
    }

    fn is_pending<T>(future: &mut RunToCompletion<T>) -> bool {
        Pin::new(future).poll(&mut Context::from_waker(std::task::Waker::noop())).is_pending()
    }

    #[tokio::test]
    async fn the_work_after_the_reply_is_completed() {
        static STEPS: Steps = Steps::new();
        STEPS.before.notify_one();
        assert_eq!(STEPS.start().await, Some(true));
        STEPS.after.notify_one();
        STEPS.done.notified().await;
    }

    #[tokio::test]
    async fn dropping_the_caller_does_not_cancel_the_work() {
        static STEPS: Steps = Steps::new();
        for is_begun in [false, true] {
            let mut work = STEPS.start();
            if is_begun {
                assert!(is_pending(&mut work));
            }
            drop(work);
            STEPS.before.notify_one();
            STEPS.after.notify_one();
            STEPS.done.notified().await;
        }
    }

    #[tokio::test]
    async fn the_work_notices_that_its_caller_is_gone() {
        let (gone, notice) = oneshot::channel();
        let mut work = RunToCompletion::<()>::new(Handle::current(), |mut reply| async move {
            reply.closed().await;
            let _ = gone.send(());
        });
        assert!(is_pending(&mut work));
        drop(work);
        notice.await.unwrap();
    }

    /// A waker that counts its wake-ups.
    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn the_reply_does_not_wake_the_task_that_polls_the_work() {
        let answer = Arc::new(Notify::new());
        let answered = answer.clone();
        let mut work = RunToCompletion::new(Handle::current(), |reply| async move {
            answered.notified().await;
            let _ = reply.send(());
        });
        let woken = Arc::new(Woken::default());
        let waker = std::task::Waker::from(woken.clone());
        let mut context = Context::from_waker(&waker);
        assert!(Pin::new(&mut work).poll(&mut context).is_pending());
        answer.notify_one();
        assert_eq!(Pin::new(&mut work).poll(&mut context), Poll::Ready(Some(())));
        assert_eq!(woken.0.load(Ordering::SeqCst), 1, "it was scheduled once more for nothing");
    }

    #[tokio::test]
    async fn a_panic_in_the_work_does_not_reach_the_caller() {
        let work = RunToCompletion::<()>::new(Handle::current(), |reply| async move {
            let _reply = reply;
            panic!("a driver that panics")
        });
        assert!(work.await.is_none());
    }

    #[tokio::test]
    async fn a_caller_that_will_get_no_reply_does_not_wait_for_the_rest() {
        let work = RunToCompletion::<()>::new(Handle::current(), |reply| async move {
            drop(reply);
            NEVER.notified().await;
        });
        assert!(work.await.is_none());
    }

    #[test]
    fn the_work_does_not_need_the_runtime_of_its_caller() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut work = RunToCompletion::<()>::new(runtime.handle().clone(), |reply| async move {
            tokio::spawn(NEVER.notified());
            NEVER.notified().await;
            drop(reply);
        });
        assert!(is_pending(&mut work));
        drop(work);
        // Dropping the future must also be safe after the runtime has shut down.
        let mut work = RunToCompletion::<()>::new(runtime.handle().clone(), |reply| async move {
            NEVER.notified().await;
            drop(reply);
        });
        assert!(is_pending(&mut work));
        drop(runtime);
        drop(work);
    }
}
