use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use crate::error::Error;

/// Tests cancel safety by dropping a future at every await point. After each drop, `check` looks
/// for leaked resources, such as a node, an open transaction or a pool permit.
///
/// `future` creates a new future for each attempt. The first is dropped before it is polled, the
/// next after one poll, and so on until one completes. Each number of polls is tried twice: once
/// the future is dropped as soon as it returns `Pending`, and once after it has been woken but
/// before it is polled again. The second case finds, for example, a lock that was granted to a
/// cancelled waiter. `check` is awaited after each drop and should panic if it finds a leak.
///
/// Create shared resources, such as connections, beforehand and let the futures borrow them.
///
/// # Errors
///
/// Returns [`Error::Deadline`] if an attempt takes longer than 30 s.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), zklock_testkit::Error> {
/// use tokio::sync::Semaphore;
///
/// let permits = Semaphore::new(1);
/// let work = async || {
///     let _permit = permits.acquire().await;
///     tokio::task::yield_now().await;
/// };
/// let fuzzed = zklock_testkit::drop_fuzz(work, async |moment| {
///     assert_eq!(permits.available_permits(), 1, "dropped {moment}");
/// })
/// .await?;
/// assert_eq!(fuzzed.polls, 2);
/// # Ok(())
/// # }
/// ```
pub async fn drop_fuzz<F: Future>(
    future: impl FnMut() -> F,
    check: impl AsyncFnMut(DropMoment),
) -> Result<DropFuzzed<F::Output>, Error> {
    drop_fuzz_within(Duration::from_secs(30), future, check).await
}

async fn drop_fuzz_within<F: Future>(
    deadline: Duration,
    mut future: impl FnMut() -> F,
    mut check: impl AsyncFnMut(DropMoment),
) -> Result<DropFuzzed<F::Output>, Error> {
    for polls in 0.. {
        for woken in [false, true] {
            if polls == 0 && woken {
                continue;
            }
            let moment = DropMoment { polls, woken };
            if let Some(output) = run_until(deadline, future(), moment).await? {
                return Ok(DropFuzzed { polls, output });
            }
            check(moment).await;
        }
    }
    unreachable!("the loop only ends by returning")
}

/// The point at which [`drop_fuzz`] dropped a future.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DropMoment {
    /// How many times the future had been polled.
    pub polls: usize,
    /// Whether the future had been woken since its last poll.
    pub woken: bool,
}

impl fmt::Display for DropMoment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {} polls{}", self.polls, if self.woken { " and a wake-up" } else { "" })
    }
}

/// The result of [`drop_fuzz`].
#[derive(Debug)]
#[non_exhaustive]
pub struct DropFuzzed<T> {
    /// How many polls the future needed to complete. If this is 1, the future never waited, so the
    /// only case tested was a drop before the first poll.
    pub polls: usize,
    /// The output of the future that completed.
    pub output: T,
}

/// Polls the future until `moment` and then drops it. Returns its output if it completes first.
///
/// The future is polled only when its own waker fires, so other wake-ups of the same task do not
/// count as polls.
async fn run_until<F: Future>(
    deadline: Duration,
    future: F,
    moment: DropMoment,
) -> Result<Option<F::Output>, Error> {
    let mut future = pin!(future);
    let signal = Arc::new(Signal { woken: AtomicBool::new(true), outer: Mutex::new(None) });
    let waker = Waker::from(Arc::clone(&signal));
    let mut polls = 0;
    let run = poll_fn(|outer| {
        signal.report_to(outer.waker());
        loop {
            if polls == moment.polls && !moment.woken {
                return Poll::Ready(None);
            }
            if !signal.woken.swap(false, Ordering::SeqCst) {
                return Poll::Pending;
            }
            if polls == moment.polls {
                return Poll::Ready(None);
            }
            polls += 1;
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(Some(output));
            }
        }
    });
    tokio::time::timeout(deadline, run).await.map_err(|_| Error::Deadline {
        waited_for: format!("a future to reach its drop point {moment}"),
        waited: deadline,
    })
}

struct Signal {
    woken: AtomicBool,
    outer: Mutex<Option<Waker>>,
}

impl Signal {
    fn report_to(&self, outer: &Waker) {
        *self.outer.lock().unwrap_or_else(PoisonError::into_inner) = Some(outer.clone());
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        let outer = self.outer.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(outer) = outer {
            outer.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::task::yield_now;

    use super::*;

    /// Returns every moment at which dropping the future left `left` set.
    async fn leaks<F: Future>(future: impl FnMut() -> F, left: &Cell<bool>) -> Vec<(usize, bool)> {
        let mut leaks = Vec::new();
        let check = async |moment: DropMoment| {
            if left.replace(false) {
                leaks.push((moment.polls, moment.woken));
            }
        };
        drop_fuzz(future, check).await.unwrap();
        leaks
    }

    #[tokio::test]
    async fn finds_what_is_left_between_two_awaits() {
        let left = Cell::new(false);
        let careless = async || {
            yield_now().await;
            left.set(true);
            yield_now().await;
            left.set(false);
        };
        assert_eq!(leaks(careless, &left).await, [(2, false), (2, true)]);
    }

    /// Simulates a lock that is granted to a waiter which is dropped before it sees the grant.
    #[tokio::test]
    async fn finds_what_is_lost_between_wake_up_and_poll() {
        let lost = Cell::new(false);
        let grants = Rc::new(Cell::new(false));
        let careless = async || {
            let granted = Rc::clone(&grants);
            let (sender, receiver) = tokio::sync::oneshot::channel();
            tokio::task::spawn_local(async move {
                granted.set(true);
                let _ = sender.send(());
            });
            let _ = receiver.await;
            grants.set(false);
        };
        let check = async |moment: DropMoment| {
            lost.set(lost.get() || (moment.woken && grants.replace(false)));
        };
        tokio::task::LocalSet::new().run_until(drop_fuzz(careless, check)).await.unwrap();
        assert!(lost.get());
    }

    #[tokio::test]
    async fn reports_a_future_that_never_wakes() {
        let never = std::future::pending::<()>;
        let error = drop_fuzz_within(Duration::from_millis(20), never, async |_| {}).await.unwrap_err();
        assert!(error.to_string().contains("after 1 polls and a wake-up"), "{error}");
    }

    #[tokio::test]
    async fn the_first_is_never_polled() {
        let (polled, mut moments) = (Cell::new(0), Vec::new());
        let once = async || polled.set(polled.get() + 1);
        let fuzzed = drop_fuzz(once, async |moment| moments.push(moment)).await.unwrap();
        assert_eq!((fuzzed.polls, polled.get()), (1, 1));
        assert_eq!(moments, [DropMoment { polls: 0, woken: false }]);
    }
}
