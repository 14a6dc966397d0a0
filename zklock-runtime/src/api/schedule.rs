//! Calls a job whenever it is due.

use std::{any::type_name, fmt::Display};

use tokio::runtime::Handle;

use crate::{
    call::job::{Function, Schedule},
    error::Error,
    handle::locks::Locks,
    observe::log,
};

impl Locks {
    /// Spawns a task that calls `job` whenever it is due, until this `Locks` [drains](Self::drain) or closes. Call this
    /// on every instance, and one of them runs the job in each period.
    ///
    /// `job` is an async function with `once_per` or `cron`, or a closure that calls such a function or runs a
    /// [`OncePerJob`](crate::OncePerJob). It runs in the [`scope`](Self::scope) of this `Locks`.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// use std::time::Duration;
    ///
    /// async fn report(_guard: &zklock::Guard) -> Result<(), zklock::Error> {
    ///     Ok(())
    /// }
    ///
    /// let lock = locks.mutex("/jobs/report").timeout(Duration::from_mins(4));
    /// let job = lock.once_per(Duration::from_mins(5));
    /// locks.schedule(move || job.clone().run(report))?;
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    ///
    /// - No period runs that has started before any instance first scheduled the job. The store keeps that moment, and
    ///   a changed period, pattern or zone renews it. A daily transactional job that has run on its previous date is
    ///   not skipped, because its key prevents a second commit.
    /// - The job keeps the period, pattern and zone that it has now, also in direct calls through this `Locks`. If their
    ///   expressions change later, zklock logs a warning.
    /// - The log has the next five times at INFO. A late start and a skipped period are warnings.
    /// - After downtime or an outage, the job runs once, for the current period.
    /// - Errors and panics are logged. With `attempts`, the starts of all instances are five minutes apart, or evenly
    ///   spaced if the period would end first.
    /// - A `transactional` job without `attempts` is repeated until it commits or its period ends. The time between its
    ///   starts doubles from one second to five minutes, or to a tenth of a shorter period. A possible partial commit, as
    ///   after `requires_new`, DDL or a write to a non-transactional table, ends the repeats.
    /// - While the job is not due, the task reads its record every two minutes. It therefore runs a job that an operator
    ///   has reset.
    ///
    /// A closure must call its job before it awaits anything else, and should do nothing else. `schedule` polls one call
    /// at once to find the job, and drops every call whose body does not run on this instance. A second job that
    /// the closure calls afterwards fails with [`Error::Config`], so call further jobs from the body of the first.
    ///
    /// With a [`TestClock`](crate::TestClock) and Tokio's paused time, sleeping for a year runs the jobs of that year.
    /// That clock starts in 1970, so advance it first if the rules of a time zone matter.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if `job` is no async job of this `Locks`, or if it is called outside a Tokio runtime.
    /// Also returns the error of an invalid option, of a missing pool, and of a second pattern for one path.
    /// Each error is logged too.
    pub fn schedule<J, F, T, E>(&self, mut job: J) -> Result<(), Error>
    where
        J: FnMut() -> F + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
        E: Display,
    {
        let function: Function = Box::new(move || {
            let call = job();
            // The alternate form of an `anyhow::Error` includes its causes.
            Box::pin(async { call.await.map(drop).map_err(|error| format!("{error:#}")) })
        });
        self.spawn_schedule(type_name::<J>(), function)
    }

    fn spawn_schedule(&self, name: &str, function: Function) -> Result<(), Error> {
        let spawn = || {
            let runtime = Handle::try_current()
                .map_err(|_| Error::config("`schedule` spawns a task, so call it inside a Tokio runtime"))?;
            runtime.spawn(Schedule::new(self, name, function)?.run());
            Ok(())
        };
        spawn().inspect_err(|error| log!(error: function = name, %error, "this job is not scheduled"))
    }
}
