//! Timers that do not depend on the caller's runtime.

use std::{
    collections::BTreeMap,
    mem::DropGuard,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use tokio::sync::Notify;

use crate::{
    background::clock::{Clock, Tick},
    observe::log,
    sync::{Mutex, race},
};

/// Timers that the background thread drives and that any runtime can await.
///
/// A single task serves all timers from a queue that is ordered by deadline. Adding a timer wakes
/// that task only if the new deadline is the earliest.
#[derive(Debug)]
pub(crate) struct Timers {
    table: Mutex<Table>,
    /// Wakes the timer task when a new timer is due before `wake_at`.
    earlier: Notify,
    clock: Clock,
}

#[derive(Debug, Default)]
struct Table {
    queue: BTreeMap<(Tick, u64), Waker>,
    last: u64,
    /// The time at which the timer task next wakes up without being notified.
    wake_at: Option<Tick>,
    is_over: bool,
}

impl Timers {
    /// Returns the timers and the future that drives them. The caller must spawn that future.
    pub(crate) fn new(clock: Clock) -> (Arc<Self>, impl Future<Output = ()>) {
        let timers = Arc::new(Self { table: Mutex::default(), earlier: Notify::new(), clock });
        // The guard exists before the first poll, because a runtime may drop a task that it has never polled.
        let running = DropGuard::new(timers.clone(), |timers| timers.end());
        (timers, async move { running.run().await })
    }

    async fn run(&self) {
        loop {
            let next = self.wake_due();
            race(self.clock.nap(next), self.earlier.notified()).await;
        }
    }

    /// Wakes all timers once their task has been dropped, so that no caller sleeps forever.
    fn end(&self) {
        let all = {
            let mut table = self.table.lock();
            table.is_over = true;
            std::mem::take(&mut table.queue)
        };
        wake(all.into_values());
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Sleeps until `at`, or until the background thread stops. Unlike a Tokio timer, the future
    /// does not panic after its runtime has shut down. It is cancel-safe.
    pub(crate) fn sleep_until(self: &Arc<Self>, at: Tick) -> Sleep {
        Sleep { timers: self.clone(), at, id: None }
    }

    /// Wakes the timers that are due, and returns the deadline of the next one.
    fn wake_due(&self) -> Tick {
        let mut due = Vec::new();
        let next = {
            let mut table = self.table.lock();
            let now = self.clock.now();
            while let Some(first) = table.queue.first_entry()
                && first.key().0 <= now
            {
                due.push(first.remove());
            }

            let next = table.queue.first_key_value().map_or(Tick::NEVER, |((at, _), _)| *at);
            table.wake_at = Some(next);
            next
        };

        // Wake the timers only after the mutex is unlocked. A waker may drop a `Sleep`, and that
        // drop locks the same mutex.
        wake(due);
        next
    }
}

fn wake(all: impl IntoIterator<Item = Waker>) {
    for waker in all {
        // A waker is foreign code. If one panics, the remaining wakers must still run.
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| waker.wake())).is_err() {
            log!(error: "a waker panicked; this is a bug in the async runtime or in \
                a custom future");
        }
    }
}

/// The future that [`Timers::sleep_until`] returns.
#[must_use = "futures do nothing unless polled"]
pub(crate) struct Sleep {
    timers: Arc<Timers>,
    at: Tick,
    /// The id of this timer in the queue. It is assigned at the first poll.
    id: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.at == Tick::NEVER {
            return Poll::Pending;
        }

        let timers = self.timers.clone();
        let mut table = timers.table.lock();
        if table.is_over || self.at <= timers.clock.now() {
            return Poll::Ready(());
        }

        let id = *self.id.get_or_insert_with(|| {
            table.last += 1;
            table.last
        });
        let replaced = table.queue.insert((self.at, id), context.waker().clone());
        let is_earlier = table.wake_at.is_none_or(|at| self.at < at);
        if is_earlier {
            table.wake_at = Some(self.at);
        }

        // Unlock the mutex first. Dropping the old waker may drop a `Sleep`, which locks the same mutex.
        drop(table);
        drop(replaced);
        if is_earlier {
            timers.earlier.notify_one();
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let removed = self.timers.table.lock().queue.remove(&(self.at, id));
        drop(removed);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use super::*;
    use crate::background::thread::Background;

    const LONG: Duration = Duration::from_mins(10);

    /// A waker that counts how often it is woken.
    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn poll(sleep: &mut Sleep) -> Poll<()> {
        Pin::new(sleep).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test]
    async fn an_earlier_timer_is_not_delayed_by_a_later_one() {
        let background = Background::start().unwrap();
        let timers = background.timers();
        let mut late = timers.sleep_until(Tick::now() + LONG);
        assert!(poll(&mut late).is_pending());
        timers.sleep_until(Tick::now() + Duration::from_millis(5)).await;
        assert!(poll(&mut late).is_pending());
        timers.sleep_until(Tick::now()).await;
    }

    #[tokio::test]
    async fn all_timers_with_the_same_deadline_fire() {
        let background = Background::start().unwrap();
        let at = Tick::now() + Duration::from_millis(20);
        let mut all = tokio::task::JoinSet::new();
        for _ in 0..100 {
            all.spawn(background.timers().sleep_until(at));
        }
        all.join_all().await;
        assert!(Tick::now() >= at);
    }

    #[tokio::test]
    async fn a_dropped_timer_is_removed() {
        let background = Background::start().unwrap();
        let timers = background.timers();
        let mut sleep = timers.sleep_until(Tick::now() + LONG);
        assert!(poll(&mut sleep).is_pending());
        assert!(poll(&mut sleep).is_pending());
        assert_eq!(timers.table.lock().queue.len(), 1);
        drop(sleep);
        assert_eq!(timers.table.lock().queue.len(), 0);
    }

    #[tokio::test]
    async fn all_timers_resolve_when_the_engine_stops() {
        let background = Background::start().unwrap();
        let mut sleep = background.timers().sleep_until(Tick::now() + LONG);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        assert!(Pin::new(&mut sleep).poll(&mut Context::from_waker(&waker)).is_pending());
        background.stop_after(async {});
        background.ended().await;
        assert_eq!(woken.0.load(Ordering::SeqCst), 1);
        assert!(poll(&mut sleep).is_ready());
        assert!(poll(&mut background.timers().sleep_until(Tick::now() + LONG)).is_ready());
    }
}
