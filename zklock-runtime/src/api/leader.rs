//! Work that goes on all the time, in one process at a time.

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

/// What the work of a leader comes to: it may fail, and say why.
type Done = Result<(), String>;

impl Locks {
    /// Leads whenever nobody else does: runs `work` in one process at a time, for as long as this `Locks` is open.
    ///
    /// Call it in every instance of a service, on a task of its own. One of them is the leader. The others stand in line on `path`,
    /// and the first of them takes over when the leader is closed, killed or cut off:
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
    /// Each [`Term`] is a new call of `work`. It is over when
    ///
    /// - `work` returns `Ok`. Others come first, then it is called again;
    /// - `work` returns an error or panics. That is logged, and this process asks to lead again after a pause: 1 s, and twice as
    ///   long after each further failure, up to a minute. Others take over meanwhile;
    /// - the lock is lost, or [`Term::resign`] is called. `work` is stopped at its next await, as in
    ///   [`Guard::run`], before anybody else can lead;
    /// - [`close`](Self::close) is called. This then returns `Ok`.
    ///
    /// Dropping the future ends the term, and the wish to lead.
    ///
    /// Errors: what makes it impossible to ask for the path at all, such as [`Error::InvalidPath`], [`Error::WrongKind`] or
    /// [`Error::Refused`]. Once the path was granted, nothing but `close` ends it.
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

/// The time for which a process leads: see [`Locks::lead`].
///
/// It may be cloned and given to tasks. It says what it knows, and keeps nothing locked.
#[derive(Clone)]
pub struct Term {
    hold: Arc<Hold>,
    locks: Locks,
}

impl Term {
    /// The path that is led on.
    pub fn path(&self) -> &LockPath {
        self.hold.path()
    }

    /// Higher than that of every earlier term. Carry it to what only the leader may change.
    pub fn fencing_token(&self) -> FencingToken {
        self.hold.token()
    }

    /// Whether this process still leads, as far as it can tell: no two ever say so at a time.
    pub fn is_leading(&self) -> bool {
        self.hold.status().is_ok()
    }

    /// Resolves when the term is over, with the reason. Cancel-safe.
    pub async fn ended(&self) -> LostReason {
        self.hold.ended().await
    }

    /// Ends the term: the work is stopped, and the next process in line leads. This one stands in line again, behind the others.
    pub fn resign(&self) {
        self.hold.end(LostReason::Released);
    }

    /// Makes `future` a part of the term, for a task of its own: it is stopped with the term, and nobody else leads before it is.
    /// What is only spawned goes on after the term.
    ///
    /// Inside, annotated functions on the same path enter the lock again, as they do in the work itself.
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
    /// Errors: [`Error::Lost`] when the term is over. Cancel-safe: dropping it drops `future`.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> + use<F> {
        let Self { hold, locks } = self.clone();
        // The lock is kept for it as it is for a transaction: until it has stopped, or the grace time is over.
        let kept = hold.attach(&(Arc::new(Unstoppable) as Arc<dyn Stop>));
        async move {
            let guard = enter_again(&hold, &locks)?;
            let output = guard.run(future).await;
            drop(guard);
            drop(kept);
            output
        }
    }
}

fn enter_again(hold: &Arc<Hold>, locks: &Locks) -> Result<Guard, Error> {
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

/// The pause after the first failure; each further one doubles it.
const SHORTEST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_mins(1);
/// The pause after any other end: the work may have had nothing to do.
const BREATH: Duration = Duration::from_millis(100);

/// In boxes, and with a text for an error: with types of the caller's in it, the compiler does not see that the future is `Send`.
type Work = Box<dyn FnMut(Term) -> BoxFuture<Done> + Send>;

async fn lead(locks: Locks, path: LockPath, mut work: Work) -> Result<(), Error> {
    let mut has_led = false;
    let mut failures = 0;
    while !locks.is_closed() {
        let lock = locks.mutex(&path).function(OPTIONS.function).timeout(None).wait(None);
        let guard = match lock.acquire().await {
            Ok(guard) => guard,
            Err(Error::Closed) => break,
            Err(error) => {
                if !has_led && is_set_up_wrong(&error) {
                    return Err(error);
                }
                failures += 1;
                tell(|| tracing::warn!(target: "zklock", %path, %error, "cannot ask to lead; trying again"));
                pause(&locks, after(failures)).await;
                continue;
            }
        };
        has_led = true;
        let granted = locks.clock().now();
        tell(|| tracing::info!(target: "zklock", %path, token = %guard.fencing_token(), "leads"));
        let done = serve(guard, &mut work).await;
        if locks.clock().elapsed(granted) > LONGEST {
            failures = 0;
        }
        match done {
            Ok(Ok(())) => {
                failures = 0;
                pause(&locks, BREATH).await;
            }
            Ok(Err(error)) => {
                failures += 1;
                let pause_for = after(failures);
                tell(|| {
                    tracing::error!(
                        target: "zklock", %path, error, pause = ?pause_for,
                        "the leader has failed; others may lead, and this process asks again after a pause"
                    );
                });
                pause(&locks, pause_for).await;
            }
            Err(error) => {
                tell(|| tracing::info!(target: "zklock", %path, %error, "leads no more"));
                pause(&locks, BREATH).await;
            }
        }
    }
    Ok(())
}

/// One term, to its very end: what the work has come to, or why it was stopped.
async fn serve(guard: Guard, work: &mut Work) -> Result<Done, Error> {
    let (hold, locks) = (guard.hold().clone(), guard.locks().clone());
    let term = Term { hold: hold.clone(), locks: locks.clone() };
    let done = guard.run(Caught { work: async { work(term).await } }).await;
    drop(guard);
    locks.let_go_of(&hold).await;
    done
}

/// What is no better the next time.
fn is_set_up_wrong(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidPath { .. } | Error::WrongKind { .. } | Error::Refused { .. } | Error::Config { .. }
    )
}

fn after(failures: u32) -> Duration {
    SHORTEST.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(LONGEST)
}

/// Ends early when the `Locks` is closed.
async fn pause(locks: &Locks, time: Duration) {
    let closing = locks.closing();
    tokio::pin!(closing);
    // Registered before the look, else an end in between would be missed.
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
    /// Work whose panic is a failure like any other: a process that stands by must not stop doing so unseen.
    struct Caught<F> {
        #[pin]
        work: F,
    }
}

impl<F: Future<Output = Done>> Future for Caught<F> {
    type Output = Done;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let work = self.project().work;
        match panic::catch_unwind(AssertUnwindSafe(|| work.poll(context))) {
            Ok(done) => done,
            Err(_) => Poll::Ready(Err("it has panicked".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_minute() {
        let pauses: Vec<_> = [1, 2, 3, 6, 7, 1000].map(|failures| after(failures).as_secs()).into();
        assert_eq!(pauses, [1, 2, 4, 32, 60, 60]);
    }
}
