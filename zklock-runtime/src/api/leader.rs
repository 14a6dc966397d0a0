//! Leader election: long-running work that runs in one process at a time.

use std::{
    error::Error as StdError,
    fmt,
    future::Future,
    panic::{self, AssertUnwindSafe},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use pin_project_lite::pin_project;
use tracing::Span;

use crate::{
    error::{Error, LostReason},
    handle::{guard::Guard, locks::Locks},
    hold::{Hold, Stop, Unstoppable},
    kind::Kind,
    observe::tell,
    options::LockOptions,
    path::LockPath,
    store::BoxFuture,
    token::FencingToken,
};

/// The result of a leader's work, with the error converted to its message.
type WorkResult = Result<(), String>;

impl Locks {
    /// Takes part in a leader election on `path`, and runs `work` whenever this process is the
    /// leader. The returned future runs until this `Locks` is closed.
    ///
    /// Spawn the future in every instance of a service. One instance becomes the leader, and the
    /// others wait in the queue of `path`. The first of them takes over when the leader is closed,
    /// killed or disconnected.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn index(_: u64) -> std::io::Result<()> { Ok(()) }
    /// # async fn start(locks: zklock::Locks) {
    /// tokio::spawn(locks.lead("/indexer", |term| async move {
    ///     for batch in 0.. {
    ///         index(batch).await?;
    ///     }
    ///     Ok(())
    /// }));
    /// # }
    /// ```
    ///
    /// `work` is called once for each [`Term`]. A term ends in one of these ways:
    ///
    /// - `work` returns `Ok`. This process rejoins the queue behind the other instances.
    /// - `work` returns an error or panics. The failure is logged, and this process rejoins the
    ///   queue after a pause, during which another instance can take over. The pause starts at 1
    ///   second and doubles with each further failure, up to a minute.
    /// - The lock is lost, or [`Term::resign`] is called. `work` is stopped at its next await
    ///   point, as in [`Guard::run`], before another instance can lead.
    /// - [`close`](Self::close) is called. The future then returns `Ok`.
    ///
    /// # Errors
    ///
    /// Returns an error if the lock cannot be requested at all, such as [`Error::InvalidPath`],
    /// [`Error::WrongKind`] or [`Error::Refused`]. Once this process has been the leader, all
    /// errors are retried, and only `close` completes the future.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the current term and withdraws this process from the election.
    pub fn lead<P, W, F>(
        &self,
        path: P,
        mut work: W,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<P, W, F>
    where
        P: TryInto<LockPath, Error: Into<Error>>,
        W: FnMut(Term) -> F + Send + 'static,
        F: Future<Output = Result<(), Box<dyn StdError + Send + Sync>>> + Send + 'static,
    {
        let (locks, path) = (self.clone(), path.try_into().map_err(Into::into));
        let work: Work = Box::new(move |term| {
            let work = work(term);
            Box::pin(async { work.await.map_err(|error| error.to_string()) })
        });
        async move { lead(locks, path?, work).await }
    }
}

/// One period during which this process is the leader. See [`Locks::lead`].
///
/// A `Term` can be cloned and passed to other tasks. Keeping a clone does not prolong the term.
#[derive(Clone)]
pub struct Term {
    hold: Arc<Hold>,
    locks: Locks,
}

impl Term {
    /// Returns the path on which the election is held.
    pub fn path(&self) -> &LockPath {
        self.hold.path()
    }

    /// Returns the fencing token of this term, which is higher than that of every earlier term.
    /// Pass it to resources that only the leader may change.
    pub fn fencing_token(&self) -> FencingToken {
        self.hold.token()
    }

    /// Returns `true` if this process is still the leader, as far as it can tell. Two processes
    /// never both get `true` at the same time.
    pub fn is_leading(&self) -> bool {
        self.hold.status().is_ok()
    }

    /// Waits until the term ends, and returns the reason. This method is cancel safe.
    pub async fn ended(&self) -> LostReason {
        self.hold.ended().await
    }

    /// Ends the term. The work is stopped, the next process in the queue becomes the leader, and
    /// this process rejoins the queue at the back.
    pub fn resign(&self) {
        self.hold.end(LostReason::Released);
    }

    /// Runs `future` as part of this term. Use it for tasks that the leader spawns, which would
    /// otherwise keep running after the term ends.
    ///
    /// `future` is stopped when the term ends, and no other process becomes the leader until it has
    /// stopped. Annotated functions that `future` calls on the same path re-enter the lock, as they
    /// do in the leader's work itself.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn watch() {}
    /// # async fn start(locks: zklock::Locks) {
    /// locks.lead("/indexer", |term| async move {
    ///     let watcher = tokio::spawn(term.run(watch()));
    ///     watcher.await??;
    ///     Ok(())
    /// })
    /// # .await.unwrap(); }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Lost`] if the term ends before `future` completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the returned future drops `future`. The term continues.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> + use<F> {
        let Self { hold, locks } = self.clone();
        // Attaching to the hold delays the release of the lock, as an open transaction does, until
        // `future` has stopped or the grace period has passed.
        let kept = hold.attach(&(Arc::new(Unstoppable) as Arc<dyn Stop>));
        async move {
            let guard = reenter(&hold, &locks)?;
            let output = guard.run(future).await;
            drop(guard);
            drop(kept);
            output
        }
    }
}

fn reenter(hold: &Arc<Hold>, locks: &Locks) -> Result<Guard, Error> {
    hold.check().map_err(|reason| hold.error(reason))?;
    let again = Hold::nested(hold, OPTIONS);
    locks.reaper().watch(&again);
    Ok(Guard::new(again, locks.clone(), Span::none()))
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Term")
            .field("path", &self.path())
            .field("token", &self.fencing_token())
            .field("is_leading", &self.is_leading())
            .finish_non_exhaustive()
    }
}

const OPTIONS: LockOptions = LockOptions { kind: Kind::Fair, timeout: None, wait: None, function: "lead" };

/// The pause before rejoining the election after the first failure. Each further failure doubles
/// the pause, up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// The pause after a term that ended without a failure. It prevents a busy loop if the work returns
/// immediately.
const PAUSE_BETWEEN_TERMS: Duration = Duration::from_millis(100);

/// The leader's work, with its types erased. If the caller's closure and error types appeared in
/// `lead`, the compiler could not prove that its future is `Send`.
type Work = Box<dyn FnMut(Term) -> BoxFuture<WorkResult> + Send>;

async fn lead(locks: Locks, path: LockPath, mut work: Work) -> Result<(), Error> {
    let mut has_led = false;
    let mut failures = 0;
    while !locks.is_closed() {
        let lock = locks.mutex(&path).function(OPTIONS.function).timeout(None).wait(None);
        let guard = match lock.acquire().await {
            Ok(guard) => guard,
            Err(Error::Closed) => break,
            Err(error) => {
                if !has_led && is_permanent(&error) {
                    return Err(error);
                }
                failures += 1;
                tell(
                    || tracing::warn!(target: "zklock", %path, %error, "could not join the leader election; retrying after a pause"),
                );
                pause(&locks, backoff(failures)).await;
                continue;
            }
        };
        has_led = true;
        let granted = locks.clock().now();
        tell(
            || tracing::info!(target: "zklock", %path, token = %guard.fencing_token(), "this process is now the leader"),
        );
        let done = run_term(guard, &mut work).await;
        if locks.clock().elapsed(granted) > MAX_BACKOFF {
            failures = 0;
        }
        match done {
            Ok(Ok(())) => {
                failures = 0;
                pause(&locks, PAUSE_BETWEEN_TERMS).await;
            }
            Ok(Err(error)) => {
                failures += 1;
                let pause_for = backoff(failures);
                tell(|| {
                    tracing::error!(
                        target: "zklock", %path, error, pause = ?pause_for,
                        "the leader's work failed; this process steps down and rejoins the election after a pause"
                    );
                });
                pause(&locks, pause_for).await;
            }
            Err(error) => {
                tell(
                    || tracing::info!(target: "zklock", %path, %error, "this process is no longer the leader"),
                );
                pause(&locks, PAUSE_BETWEEN_TERMS).await;
            }
        }
    }
    Ok(())
}

/// Runs the work for one term, and then waits until the lock is released. The outer error says why
/// the work was stopped, and the inner result is the work's own.
async fn run_term(guard: Guard, work: &mut Work) -> Result<WorkResult, Error> {
    let (hold, locks) = (guard.hold().clone(), guard.locks().clone());
    let term = Term { hold: hold.clone(), locks: locks.clone() };
    let done = guard.run(CatchPanic { work: async { work(term).await } }).await;
    drop(guard);
    locks.let_go_of(&hold).await;
    done
}

/// Returns `true` if the error comes from the configuration, so that retrying cannot help.
fn is_permanent(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidPath { .. } | Error::WrongKind { .. } | Error::Refused { .. } | Error::Config { .. }
    )
}

fn backoff(failures: u32) -> Duration {
    MIN_BACKOFF.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(MAX_BACKOFF)
}

/// Sleeps for `time`, or until the `Locks` is closed.
async fn pause(locks: &Locks, time: Duration) {
    let closing = locks.closing();
    tokio::pin!(closing);
    // Register for the notification before checking `is_closed`. Otherwise a `close` between the
    // two steps would be missed.
    closing.as_mut().enable();
    if locks.is_closed() {
        return;
    }
    tokio::select! {
        () = closing => {}
        () = locks.background().sleep_until(locks.clock().now() + time) => {}
    }
}

pin_project! {
    /// Turns a panic in the leader's work into an ordinary failure. Otherwise the panic would end
    /// the election task, and the process would silently stop being a candidate.
    struct CatchPanic<F> {
        #[pin]
        work: F,
    }
}

impl<F: Future<Output = WorkResult>> Future for CatchPanic<F> {
    type Output = WorkResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let work = self.project().work;
        match panic::catch_unwind(AssertUnwindSafe(|| work.poll(context))) {
            Ok(done) => done,
            Err(_) => Poll::Ready(Err("the work panicked".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_minute() {
        let pauses: Vec<_> = [1, 2, 3, 6, 7, 1000].map(|failures| backoff(failures).as_secs()).into();
        assert_eq!(pauses, [1, 2, 4, 32, 60, 60]);
    }
}
