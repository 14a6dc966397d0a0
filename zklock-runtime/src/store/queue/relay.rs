//! A future of the engine that another thread may take a step further, which spares the time that the engine's takes to wake.

use std::{
    fmt,
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    process,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Wake, Waker},
    thread,
};

use tokio::{runtime::Handle, task::coop::unconstrained};

use crate::store::BoxFuture;

/// So often a step polls at most. What is to do after that is left to the engine.
const MOST_POLLS: usize = 2;

#[derive(Default)]
pub(super) struct Relay {
    /// Locked by whoever polls.
    running: Mutex<Option<Running>>,
    bell: Arc<Bell>,
}

struct Running {
    future: BoxFuture<()>,
    background: Handle,
    process: u32,
}

/// The waker of the future, whoever polls it.
#[derive(Default)]
struct Bell(Mutex<Ringing>);

#[derive(Default)]
struct Ringing {
    task: Option<Waker>,
    /// During a step the task is not woken.
    is_muted: bool,
    is_missed: bool,
}

impl Relay {
    /// Runs `future` on the current runtime, and lets [`step`](Self::step) poll it too.
    pub(super) async fn run(&self, future: BoxFuture<()>) {
        /// Waits for a step to end: a runtime drops its tasks before its timers and sockets.
        struct End<'a>(&'a Relay);

        impl Drop for End<'_> {
            fn drop(&mut self) {
                let running = lock(&self.0.running).take();
                drop(running);
            }
        }

        let _end = End(self);
        *lock(&self.running) =
            Some(Running { future, background: Handle::current(), process: process::id() });
        let waker = Waker::from(self.bell.clone());
        poll_fn(|context| {
            lock(&self.bell.0).task = Some(context.waker().clone());
            match &mut *lock(&self.running) {
                Some(running) => running.future.as_mut().poll(&mut Context::from_waker(&waker)),
                None => Poll::Ready(()),
            }
        })
        .await;
    }

    /// Calls `wake`. If that wakes the future, it is polled at once and on this thread, where that can be done.
    pub(super) fn step(&self, wake: impl FnOnce()) {
        // A thread that ends may have no context any more.
        if thread::panicking() || Handle::try_current().is_err() {
            return wake();
        }
        let Ok(mut slot) = self.running.try_lock() else { return wake() };
        // The child of a fork has the sockets of its parent.
        let Some(Running { future, background, .. }) = slot.as_mut().filter(|it| it.process == process::id())
        else {
            return wake();
        };
        lock(&self.bell.0).is_muted = true;
        let waker = Waker::from(self.bell.clone());
        let is_over = catch_unwind(AssertUnwindSafe(|| {
            wake();
            let _engine = background.enter();
            // Else it would wait for the caller's task to yield, once that has used up its budget.
            let mut future = unconstrained(future);
            (0..MOST_POLLS)
                .take_while(|_| mem::take(&mut lock(&self.bell.0).is_missed))
                .any(|_| Pin::new(&mut future).poll(&mut Context::from_waker(&waker)).is_ready())
        }))
        .unwrap_or(true);
        let ended = slot.take_if(|_| is_over);
        let mut ringing = lock(&self.bell.0);
        ringing.is_muted = false;
        let is_missed = mem::take(&mut ringing.is_missed);
        drop((ringing, slot, ended));
        if is_missed || is_over {
            waker.wake();
        }
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        let mut ringing = lock(&self.0);
        if ringing.is_muted {
            ringing.is_missed = true;
        } else if let Some(task) = ringing.task.clone() {
            drop(ringing);
            task.wake();
        }
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread::ThreadId, time::Duration};

    use tokio::{
        sync::Notify,
        task::coop::{consume_budget, has_budget_remaining},
    };

    use super::*;
    use crate::background::thread::Background;

    const SOON: Duration = Duration::from_mins(1);

    /// A future on an engine: it waits for `news`, tells on which thread it has heard them, and goes on with `then`.
    struct Relayed {
        relay: Arc<Relay>,
        news: Arc<Notify>,
        heard: mpsc::Receiver<ThreadId>,
        ended: mpsc::Receiver<()>,
        _engine: Background,
    }

    fn relayed(then: impl Future<Output = ()> + Send + 'static) -> Relayed {
        let (background, relay, news) =
            (Background::start().unwrap(), Arc::new(Relay::default()), Arc::new(Notify::new()));
        let ((hear, heard), (end, ended)) = (mpsc::channel(), mpsc::channel());
        let (running, awaited) = (relay.clone(), news.clone());
        let future = async move {
            hear.send(thread::current().id()).unwrap();
            awaited.notified().await;
            hear.send(thread::current().id()).unwrap();
            then.await;
        };
        background.handle().spawn(async move {
            running.run(Box::pin(future)).await;
            end.send(()).unwrap();
        });
        heard.recv_timeout(SOON).unwrap();
        // Its first poll is over.
        drop(lock(&relay.running));
        Relayed { relay, news, heard, ended, _engine: background }
    }

    impl Relayed {
        /// Takes a step, and blocks this thread until the future is over. Whether it was polled here.
        fn step_to_its_end(&self) -> bool {
            self.relay.step(|| self.news.notify_one());
            self.ended.recv_timeout(SOON).unwrap();
            self.heard.recv().unwrap() == thread::current().id()
        }
    }

    #[tokio::test]
    async fn the_engine_hears_of_an_end_that_a_step_has_brought() {
        assert!(relayed(async {}).step_to_its_end());
    }

    #[tokio::test(start_paused = true)]
    async fn timers_of_a_step_are_those_of_the_engine() {
        tokio::time::advance(Duration::from_hours(1)).await;
        assert!(relayed(async { tokio::time::sleep(Duration::from_millis(1)).await }).step_to_its_end());
    }

    #[tokio::test]
    async fn a_step_does_not_need_the_budget_of_its_caller() {
        let relayed = relayed(consume_budget());
        while has_budget_remaining() {
            consume_budget().await;
        }
        assert!(relayed.step_to_its_end());
    }

    #[tokio::test]
    async fn the_engine_goes_on_with_what_a_step_has_left() {
        let mut left = 10 * MOST_POLLS;
        let restless = poll_fn(move |context| {
            left -= 1;
            context.waker().wake_by_ref();
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        assert!(relayed(restless).step_to_its_end());
    }

    #[tokio::test]
    async fn a_panic_of_the_future_is_not_that_of_the_caller() {
        assert!(relayed(async { panic!("a fault of ours") }).step_to_its_end());
    }

    #[tokio::test]
    async fn the_child_of_a_fork_takes_no_step() {
        let relayed = relayed(async {});
        lock(&relayed.relay.running).as_mut().unwrap().process += 1;
        assert!(!relayed.step_to_its_end());
    }

    #[test]
    fn a_thread_without_a_runtime_takes_no_step() {
        assert!(!relayed(async {}).step_to_its_end());
    }
}
