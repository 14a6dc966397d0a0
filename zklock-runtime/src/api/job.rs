//! Scheduled jobs without the attribute.

use std::{any::type_name_of_val, panic::Location, time::Duration};

use super::{blocking::wait, lock::Lock};
use crate::{
    boxed::BoxFuture,
    call::{
        blocking::{self, BlockingCall},
        chain::note_failure,
        job::{self, JobCall, JobKind, JobRun, Timing},
    },
    error::Error,
    handle::guard::Guard,
};

/// Work that runs once per period, however many processes call it. Create one with
/// [`Lock::once_per`], or with `Lock::cron` of the feature `cron`.
///
/// Pass the job to [`Locks::schedule`](crate::Locks::schedule) on every instance. The lock store keeps a
/// record of the last run, which outlives the processes. The path identifies that record, so each
/// job needs its own path. A second body on that path is refused, unless both locks have the same
/// [`function`](Lock::function). The record is never deleted, so use a bounded set of paths.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use std::time::Duration;
/// use zklock::{Error, Guard, Locks, TestClock};
///
/// async fn report(_guard: &Guard) -> Result<(), Error> {
///     Ok(())
/// }
///
/// let clock = TestClock::new();
/// let locks = Locks::builder("memory:").test_clock(&clock).await?;
/// let lock = locks.mutex("/jobs/report").timeout(Duration::from_mins(10));
/// let job = lock.once_per(Duration::from_hours(1));
///
/// assert!(job.clone().run(report).await?);
/// assert!(!job.clone().run(report).await?); // this hour's run has already succeeded
/// clock.advance(Duration::from_hours(1));
/// assert!(job.run(report).await?);
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[must_use = "nothing happens until `run` is awaited"]
#[derive(Clone, Debug)]
pub struct OncePerJob {
    lock: Lock,
    timing: Timing,
    attempts: u32,
    created_at: &'static Location<'static>,
}

impl Lock {
    /// Turns this request into a [`OncePerJob`] that runs once per `period`. The period must be between 1
    /// second and 366 days, and is rounded down to milliseconds.
    ///
    /// Periods are counted from the start of 1970 in UTC, by the lock store's clock. With a
    /// [`TestClock`](crate::TestClock), they are counted from the creation of the `Locks`. A call that
    /// comes at most a tenth of the period, and at most 10 seconds, before the next period sleeps
    /// until that period begins. If the host's clock is behind the store's by no more than that same
    /// margin, the call sleeps until both clocks have reached the period. This sleep does not count
    /// towards `wait`. The body gets its period from [`Guard::period_start`].
    ///
    /// The request must be for one fair [`mutex`](crate::Locks::mutex), with a
    /// [`timeout`](Self::timeout), and without `ttl` or `at_least`. [`wait`](Self::wait) defaults to
    /// the period plus one timeout for each attempt, so other callers stand by while the job runs.
    /// `outage_wait` does not shorten this default. Callers that stand by take the lock one after another, so a
    /// `wait` of your own should exceed the run by a second or more.
    ///
    /// A period that is shorter than the gap between two scheduled calls can repeat a run, and a longer one skips
    /// runs. Periods ignore the calendar: seven days begin on a Thursday, and 30 days can contain the first of two
    /// months. Use `cron` for such a job. A run that outlasts its period delays the next run.
    #[track_caller]
    pub fn once_per(self, period: Duration) -> OncePerJob {
        OncePerJob {
            lock: self,
            timing: Timing::OncePer(period),
            attempts: 1,
            created_at: Location::caller(),
        }
    }

    /// **Feature `cron`:** Turns this request into a [`OncePerJob`] whose periods last from one time of `pattern` to the
    /// next. `zone` is `"UTC"` or another IANA name from the bundled database. All else is as for
    /// [`once_per`](Self::once_per).
    ///
    /// The pattern has five fields: minute, hour, day, month and weekday. A sixth field for the second may come first,
    /// as in Spring. Sunday is 0, 7 or `SUN`. `?`, `L`, `W`, `#` and names such as `@daily` work too.
    ///
    /// If the clocks repeat a time, it runs only when it first comes. If they skip a time, it runs at the change. A
    /// pattern for every hour, such as `*/5 * * * *`, keeps its pace instead.
    ///
    /// The job fails with [`Error::Config`] if the pattern or the zone is invalid, or if Unix and Spring disagree on the
    /// pattern. They do so for a step in the weekdays, and for a day together with a weekday. To require both, put `+`
    /// before the weekday.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// let job = locks.mutex("/jobs/close").timeout(None).cron("0 3 * * MON-FRI", "Europe/Berlin");
    /// assert!(job.run_blocking(|guard| guard.check())?);
    /// # Ok::<_, zklock::Error>(())
    /// ```
    #[cfg(feature = "cron")]
    #[track_caller]
    pub fn cron(self, pattern: impl Into<String>, zone: impl Into<String>) -> OncePerJob {
        let timing = Timing::Cron { pattern: pattern.into(), zone: zone.into() };
        OncePerJob { lock: self, timing, attempts: 1, created_at: Location::caller() }
    }
}

impl OncePerJob {
    /// Sets how often the job may start per period in all processes together, from 1 to 99. The
    /// default is 1.
    ///
    /// One call runs the body at most once, so a further attempt needs another call. Interrupted runs
    /// count too, and the next attempt may repeat their effects. [`schedule`](crate::Locks::schedule)
    /// makes those calls, with pauses between them.
    ///
    /// If a run fails after its period has ended, the next attempt counts in the new period, and gets that period's
    /// [`Guard::period_start`].
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Runs `body` under the lock if the job is due.
    ///
    /// `Ok` means that a run which started in this call's period, or later, has succeeded. The value
    /// is `true` if this call ran the body. Once the body has returned, the call tries to store the
    /// outcome for 10 seconds. If the store is unavailable, the call continues while it holds the lock,
    /// or for about one period if it has no timeout. It returns the body's result even if that fails.
    ///
    /// Write a closure as `async |guard| ..`. The compiler cannot infer the lifetime in
    /// `|guard| async { .. }`.
    ///
    /// # Errors
    ///
    /// - The error of `body`, if this call ran it.
    /// - [`Error::JobFailed`] if other calls have used up the period's attempts.
    /// - [`Error::Overrun`] or [`Error::Lost`] if the lock ended, which drops the body. If the body has
    ///   succeeded all the same, its success is stored, but another run may have overlapped it.
    /// - [`Error::Closed`] if the `Locks` began to [drain](crate::Locks::drain) before the run, unless another job
    ///   has made this call.
    /// - [`Error::Config`] if an option is invalid or the record is damaged. Also if the call is made
    ///   inside a transaction of zklock or under a lock on the job's own path, or if another job has that path.
    /// - The errors of [`Lock::acquire`]. A request for the record gets up to 5 seconds even if `wait`
    ///   is shorter. With the default `wait`, it does not time out while the store is replying to the
    ///   requests ahead of it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future while it waits for the lock has no effect on the job. Dropping it later
    /// releases the lock, and can use up an attempt as an interrupted run. So does a panic.
    pub async fn run<E: From<Error>>(
        self,
        body: impl AsyncFnOnce(&Guard) -> Result<(), E>,
    ) -> Result<bool, E> {
        let function = type_name_of_val(&body);
        let Some(run) = self.start(function, None).await.map_err(note_failure)? else { return Ok(false) };
        let guard = run.guard();
        // The `async` block also puts the code before the closure's own future under the lock.
        let output = guard.supervise_in(run.call().frame.clone(), async move { body(guard).await }).await;
        run.leave(output, Result::is_ok).await.map_err(note_failure)?.map(|()| true)
    }

    /// Does the same as [`run`](Self::run) for synchronous code, and blocks this thread.
    ///
    /// **zklock cannot stop a thread.** If the lock ends while `body` runs, the next run can overlap
    /// it. The call then stores the body's outcome, and fails even if the body has succeeded. Call
    /// [`Guard::check`] between the steps of a long body.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// let job = locks.mutex("/jobs/poll").timeout(None).once_per(std::time::Duration::from_secs(5));
    /// assert!(job.run_blocking(|guard| guard.check())?);
    /// # Ok::<_, zklock::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), and [`Error::Config`] where [`Lock::run_blocking`] does.
    ///
    /// # Panics
    ///
    /// Panics if the operating system refuses to start the thread of [`wait`].
    pub fn run_blocking<E: From<Error>>(self, body: impl FnOnce(&Guard) -> Result<(), E>) -> Result<bool, E> {
        let mut blocking = BlockingCall::new(Some(&self.lock.locks));
        let Some(run) =
            blocking.enter_job(self.start(type_name_of_val(&body), None)).map_err(note_failure)?
        else {
            return Ok(false);
        };
        let output = blocking::run(run.call(), || body(run.guard()));
        wait(run.leave(output, Result::is_ok)).map_err(note_failure)?.map(|()| true)
    }

    /// Starts the call. Unless the user has named the function, the job is named after the type of its
    /// `body`, so that each job has its own series in the metrics.
    pub(crate) fn start(
        self,
        body: &'static str,
        call: Option<JobCall>,
    ) -> BoxFuture<'static, Result<Option<JobRun>, Error>> {
        let function = body.trim_end_matches("::{{closure}}");
        let is_unnamed_closure = function != body && self.lock.name.is_none();
        let location = is_unnamed_closure.then_some(self.created_at);
        job::start(
            self.lock.job_request(function),
            location,
            self.timing,
            self.attempts,
            JobKind::Plain,
            call,
        )
    }
}
