//! Leader election: long-running work that runs in one process at a time.

mod stall;
#[cfg(test)]
mod tests;

use std::{any::type_name, error::Error as StdError, mem::DropGuard, sync::Arc, time::Duration};

use crate::{
    backoff::Backoff,
    boxed::BoxFuture,
    error::{Error, LostReason},
    handle::{guard::Guard, locks::Locks},
    hold::{Hold, Stop, Unstoppable},
    kind::Kind,
    observe::{Event, log},
    options::LockOptions,
    path::LockPath,
    sync::race,
    token::FencingToken,
    unwind::catch_panic,
};

/// The result of a leader's work, with the error converted to its message.
type WorkResult = Result<(), String>;

impl Locks {
    /// Takes part in a leader election on `path`, and runs `work` whenever this process is the
    /// leader. The returned future runs until this `Locks` drains or closes.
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
    /// For a function that returns `anyhow::Result` or another error type, use [`lead_with`](Self::lead_with).
    ///
    /// `work` is called once for each [`Term`]. A term ends in one of these ways:
    ///
    /// - `work` returns `Ok`. This process rejoins the queue behind the other instances.
    /// - `work` returns an error or panics. The failure is logged, and this process rejoins the
    ///   queue after a pause, during which another instance can take over. The pause starts at 1
    ///   second and doubles with each further failure, up to a minute.
    /// - The lock is lost, or [`Term::resign`] is called. `work` is stopped at its next await
    ///   point, as in [`Guard::run`], before another instance can lead.
    /// - [`drain`](Self::drain) or [`shutdown`](Self::shutdown) is called. `work` should notice that through
    ///   [`Term::is_stopping`] and return; otherwise it is stopped when the shutdown's limit has
    ///   passed. The future then returns `Ok`.
    /// - [`close`](Self::close) is called. `work` is stopped, and the future returns `Ok`.
    /// - The future is not polled for the
    ///   [`leader_stall_limit`](crate::LocksBuilder::leader_stall_limit), if one is set. Without a
    ///   limit, a leader whose runtime hangs is logged, but remains the leader.
    ///
    /// # Errors
    ///
    /// Returns an error only for a mistake in the program: [`Error::InvalidPath`],
    /// [`Error::WrongKind`], or [`Error::Refused`] for `Acl::Creator` without credentials. Once this
    /// process has been the leader, these are retried too. The error is also logged,
    /// because the result of a spawned future is easily overlooked. Everything that an operator can
    /// repair, such as an outage, a certificate or a missing permission, is logged and retried.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the current term and withdraws this process from the election.
    pub fn lead<P, W, F>(
        &self,
        path: P,
        work: W,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<P, W, F>
    where
        P: TryInto<LockPath, Error: Into<Error>>,
        W: FnMut(Term) -> F + Send + 'static,
        F: Future<Output = Result<(), Box<dyn StdError + Send + Sync>>> + Send + 'static,
    {
        // A generic error type could not be inferred for an async block that ends with `Ok(())`.
        self.lead_with(path, work)
    }

    /// Does the same as [`lead`](Self::lead) for work that names its error type, such as `anyhow::Error`.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// async fn index(term: zklock::Term) -> std::io::Result<()> {
    ///     term.stopping().await;
    ///     Ok(())
    /// }
    ///
    /// # fn start(locks: zklock::Locks) {
    /// tokio::spawn(locks.lead_with("/indexer", index));
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as `lead`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the current term and withdraws this process from the election.
    pub fn lead_with<P, W, F, E>(
        &self,
        path: P,
        mut work: W,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<P, W, F, E>
    where
        P: TryInto<LockPath, Error: Into<Error>>,
        W: FnMut(Term) -> F + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        let locks = self.clone();
        let path = path.try_into().map_err(Into::into);
        let work: Work = Box::new(move |term| {
            let work = work(term);
            Box::pin(async { work.await.map_err(|error| with_sources(&*error.into())) })
        });
        let function = type_name::<W>().trim_end_matches("::{{closure}}");

        async move {
            let result = async move { lead(locks, path?, function, work).await }.await;
            if let Err(error) = &result {
                log!(error: function, %error, "this process cannot take part in the leader election, and \
                    will not try again; correct the error and restart the election");
            }
            result
        }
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

    /// Returns `true` if the leader is asked to stop, because its `Locks` [drains](Locks::drain) or
    /// the term has already ended.
    ///
    /// During a shutdown this process remains the leader until the work returns or the shutdown's
    /// limit passes. Check this method between batches, so that no batch is interrupted:
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn send_batch() -> std::io::Result<()> { Ok(()) }
    /// # async fn start(locks: zklock::Locks) {
    /// tokio::spawn(locks.lead("/outbox", |term| async move {
    ///     while !term.is_stopping() {
    ///         send_batch().await?;
    ///         tokio::select! {
    ///             () = tokio::time::sleep(std::time::Duration::from_secs(5)) => {}
    ///             () = term.stopping() => {}
    ///         }
    ///     }
    ///     Ok(())
    /// }));
    /// # }
    /// ```
    pub fn is_stopping(&self) -> bool {
        self.locks.is_draining() || !self.is_leading()
    }

    /// Waits until [`is_stopping`](Self::is_stopping) is `true`. This method is cancel safe.
    pub async fn stopping(&self) {
        race(self.locks.draining(), self.hold.ended()).await;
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
        // Register `future` as work that still depends on the leader's lock. When the term ends,
        // the lock is not released until `kept` is dropped or the grace period has passed.
        // Otherwise another process could lead while `future` is still running.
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
    Ok(Guard::new(again, locks.clone()))
}

impl_debug!(Term, |term| path: term.path(), token: term.fencing_token(), is_leading: term.is_leading());

const OPTIONS: LockOptions = LockOptions { kind: Kind::Fair, timeout: None, wait: None, function: "lead" };

/// The pauses before rejoining the election after the work has failed.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_BACKOFF);
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// The pause after a term that ended without a failure. It prevents a busy loop if the work returns
/// immediately.
const PAUSE_BETWEEN_TERMS: Duration = Duration::from_millis(100);
/// The pause after the store rejected a request to join the election. It never grows, so that a
/// leader is elected as soon as the store has recovered.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// The leader's work, with its types erased. If the caller's closure and error types appeared in
/// `lead`, the compiler could not prove that its future is `Send`.
type Work = Box<dyn FnMut(Term) -> BoxFuture<'static, WorkResult> + Send>;

async fn lead(locks: Locks, path: LockPath, function: &'static str, mut work: Work) -> Result<(), Error> {
    let mut has_led = false;
    let mut backoff = BACKOFF;
    loop {
        let asked = locks.clock().now();
        let guard = tokio::select! {
            biased;
            () = locks.draining() => return Ok(()),
            guard = join_election(&locks, &path, has_led) => match guard {
                Err(Error::Closed { .. }) => return Ok(()),
                guard => guard?,
            },
        };

        has_led = true;
        log!(info: %path, token = %guard.fencing_token(), "this process is now the leader");
        let report = |is_leader| locks.notify(&Event::LeadershipChanged { function, path: &path, is_leader });
        report(true);
        // The guard also reports the end of the term if the `lead` future is cancelled.
        let leadership = DropGuard::new(false, report);
        let done = run_term(guard, &mut work).await;
        drop(leadership);

        // Reset the backoff if more than `MAX_BACKOFF` has passed since this process last joined
        // the election. Time as the leader and time in the queue both count.
        if locks.clock().elapsed(asked) > MAX_BACKOFF {
            backoff = BACKOFF;
        }

        match done {
            Ok(Ok(())) => {
                backoff = BACKOFF;
                pause(&locks, PAUSE_BETWEEN_TERMS).await;
            }
            Ok(Err(error)) => {
                let pause_for = backoff.next_pause();
                log!(error: %path, error, pause = ?pause_for, "the leader's work failed; this process steps \
                    down and rejoins the election after a pause");
                pause(&locks, pause_for).await;
            }
            Err(error) => {
                log!(info: %path, %error, "this process is no longer the leader");
                pause(&locks, PAUSE_BETWEEN_TERMS).await;
            }
        }
    }
}

/// Waits until this process is elected, and retries after most errors. Returns `Error::Closed`
/// without retrying. If this process has never been the leader, it also returns mistakes in the
/// program.
async fn join_election(locks: &Locks, path: &LockPath, has_led: bool) -> Result<Guard, Error> {
    let mut logged = None;
    loop {
        // A term is no part of a transaction that happens to enclose the election.
        let mut lock =
            locks.mutex(path).function(OPTIONS.function).timeout(None).wait(None).ignore_transactions();
        lock.written.skips_max_calls = true;
        let error = match lock.acquire().await {
            Ok(guard) => return Ok(guard),
            Err(error) => error,
        };

        if matches!(error, Error::Closed { .. }) || !has_led && is_mistake_in_program(&error) {
            return Err(error);
        }
        if logged.replace(error.kind()) != Some(error.kind()) {
            log!(warn: %path, %error, "could not join the leader election; zklock retries automatically");
        }

        // A short pause is enough while the lock store is unreachable. The store's client limits
        // its own attempts to reconnect, so these retries cause no extra traffic.
        let is_outage = matches!(error, Error::Unavailable { .. });
        pause(locks, if is_outage { PAUSE_BETWEEN_TERMS } else { PAUSE_AFTER_REFUSAL }).await;
    }
}

/// Runs the leader's work once, and then waits until the lock is released. Returns `Err` if the
/// work was stopped, for example because the lock was lost. Otherwise returns `Ok` with the result
/// of the work.
async fn run_term(guard: Guard, work: &mut Work) -> Result<WorkResult, Error> {
    let hold = guard.hold().clone();
    let locks = guard.locks().clone();
    let term = Term { hold: hold.clone(), locks: locks.clone() };
    let done = tokio::select! {
        biased;
        never = stall::reply_to_watchdog(&locks, &hold) => match never {},
        done = guard.run(fail_on_panic(async { work(term).await })) => done,
    };
    drop(guard);
    locks.wait_for_release(&hold).await;
    done
}

/// Returns `true` if only a change to the program can cure the error. Most `Refused` and `Config`
/// errors do not count, because they report the state of a server or of a TLS file.
fn is_mistake_in_program(error: &Error) -> bool {
    if error.is_about(crate::error::Topic::Acl) {
        return true;
    }
    matches!(error, Error::InvalidPath { .. } | Error::WrongKind { .. })
}

/// Sleeps for `time`, or until the `Locks` drains or closes.
async fn pause(locks: &Locks, time: Duration) {
    race(locks.draining(), locks.background().sleep_until(locks.clock().now() + time)).await;
}

/// Returns the messages of `error` and of its sources. A source is skipped if an earlier message
/// already includes its text.
fn with_sources(error: &(dyn StdError + 'static)) -> String {
    let mut text = error.to_string();
    // The limit protects against an error that is its own source.
    for source in std::iter::successors(error.source(), |&source| source.source()).take(32) {
        let message = source.to_string();
        if !text.contains(&message) {
            text.extend([": ", &message]);
        }
    }
    text
}

/// Turns a panic in the leader's work into an ordinary failure. Otherwise the panic would end the
/// election task, and the process would silently stop being a candidate.
async fn fail_on_panic(work: impl Future<Output = WorkResult>) -> WorkResult {
    catch_panic("the work", work).await?
}
