//! The task that calls a job whenever it is due.
//!
//! The task reads the job's record, and sleeps or calls the job's function. That call takes the lock and decides again,
//! as every call does, so a mistake here can cost a run but cannot repeat one.

use std::{future::pending, mem::replace, sync::Weak, time::Duration};

use futures_util::FutureExt as _;

use super::{
    first_scheduling::{FirstScheduling, exchange},
    report,
    rules::{JobKind, Reading},
    ticket::{DueRun, Job, Reply, Ticket},
};
use crate::{
    background::clock::Clock,
    backoff::Backoff,
    boxed::BoxFuture,
    error::Error,
    handle::locks::Locks,
    observe::{CallInfo, Event, log},
    store::job::{JobOutcome, Record, duration_of},
    unwind::catch_panic,
};

/// How often an idle schedule reads the record, to notice a reset or a change of the store's clock. One reading takes
/// two requests on ZooKeeper, so this keeps every store within one request a minute.
const CHECK_INTERVAL: Duration = Duration::from_mins(2);

/// The same for a test clock, where the usual checks would take most of the time of a simulated year.
const TEST_CHECK_INTERVAL: Duration = Duration::from_hours(24);

/// The pauses after a job that was due could not start.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

/// The user's function, with its error converted to a message.
pub(crate) type Function = Box<dyn FnMut() -> BoxFuture<'static, Result<(), String>> + Send>;

pub(crate) struct Schedule {
    locks: Locks,
    function: Function,
    /// The job as of its latest call, because its path and its `attempts` can be expressions.
    job: Job,
    first_scheduling: FirstScheduling,
    has_logged_times: bool,
    /// Whether the store has ever had a record of the job.
    has_seen_record: bool,
    /// The last record without an outcome for whose run this schedule has waited at the lock.
    awaited: Option<Record>,
    pauses: Backoff,
    /// The kind of the error that has been logged since the last success.
    logged: Option<&'static str>,
}

impl Schedule {
    /// Polls a call of `function` once, to find its job and to check that job's options. `name` is for errors.
    pub(crate) fn new(locks: &Locks, name: &str, mut function: Function) -> Result<Self, Error> {
        let (call, mut replies) = Ticket::offer(None, locks.scope(async { function().await }));
        call.now_or_never();

        let problem = match replies.try_recv().ok().transpose()? {
            None => {
                "it is no job; give it `once_per` or `cron`. A closure must call an async job before it awaits \
                 anything else, so move other work into the job's body"
            }
            Some(_) if !replies.is_empty() => "it calls several jobs at once; schedule each of them",
            Some((job, _)) if job.locks != locks.id() => {
                "its job uses another `Locks`; call `schedule` on that one"
            }
            Some((job, _)) => {
                locks.job_paths().fix_timing(&job.info.path, &job.timing)?;
                return Ok(Self {
                    locks: locks.clone(),
                    function,
                    job,
                    first_scheduling: FirstScheduling::new(locks),
                    has_logged_times: false,
                    has_seen_record: false,
                    awaited: None,
                    pauses: PAUSES,
                    logged: None,
                });
            }
        };
        Err(Error::config(format!("`{name}` cannot be scheduled, because {problem}")))
    }

    /// Calls the job until the `Locks` drains.
    pub(crate) async fn run(mut self) {
        let locks = self.locks.clone();
        let mut pause = Duration::ZERO;
        loop {
            let due = tokio::select! {
                biased;
                () = locks.draining() => return,
                due = self.sleep_until_due(pause) => due,
            };

            let result = match due {
                Ok(due) => self.call(due).await,
                Err(error) => Err(error),
            };
            pause = match result {
                Ok(()) => {
                    self.forget_errors();
                    Duration::ZERO
                }
                Err(error) => {
                    self.awaited = None;
                    self.pause_after(&error)
                }
            };
        }
    }

    /// Sleeps for `pause`, and then until the job is due.
    async fn sleep_until_due(&mut self, mut pause: Duration) -> Result<DueRun, Error> {
        let longest = match self.locks.clock() {
            Clock::System => CHECK_INTERVAL,
            Clock::Test(_) => TEST_CHECK_INTERVAL,
        };

        loop {
            if !pause.is_zero() {
                self.locks.background().sleep_until(self.locks.clock().now() + pause).await;
            }

            let path = &self.job.info.path;
            let since = self.first_scheduling.moment(&self.locks, path, &self.job.rules).await?;
            // No call is in progress, so Redis must not get an old success back that would hide a reset.
            let (reading, reply) = exchange(&self.locks, path, None, Weak::new()).await?;
            Record::read(path, reply.stored)?;
            self.report(reading);

            // A reset asks for a run in the current period, whenever that has started.
            let since = (reply.stored != Some(Record::RESET)).then_some(since);
            self.has_seen_record |= reply.stored.is_some();
            if !replace(&mut self.has_logged_times, true) {
                report::next_times(&self.job.info, &self.job.rules, since, reading);
            }

            let start = self.job.rules.periods.at(reading.now).start;
            let next_call = self.job.rules.next_scheduled_call(since, reading);
            if self.must_stand_by(start, reading) || next_call <= reading.now {
                return Ok(DueRun { start, since: since.filter(|_| !self.has_seen_record) });
            }

            self.forget_errors();
            pause = duration_of(next_call - reading.now).min(longest);
        }
    }

    /// Returns whether to wait at the lock for a run of the period at `start`, even before the next attempt is due. If a
    /// shutdown interrupts a transactional job, this instance then repeats it at once.
    fn must_stand_by(&mut self, start: i64, reading: Reading) -> bool {
        let Some(last) = reading.last else { return false };
        self.job.rules.kind == JobKind::Repeated
            && last.outcome == JobOutcome::Started
            && last.started >= start
            && self.awaited.replace(last) != Some(last)
    }

    /// Passes the last run to the observer. A job that still waits for its first time is not reported, because it would
    /// raise the alert for a job that has never succeeded.
    fn report(&self, reading: Reading) {
        let Some(last) = reading.last else { return };
        let is_success =
            last.outcome == JobOutcome::Succeeded && !self.job.rules.is_in_future(last.started, reading);
        let last_success = is_success.then(|| last.start_time());
        self.locks.notify(&Event::JobChecked { call: &self.job.info, last_success });
    }

    /// Calls the function for the run that is `due`. Fails if the job may still be due.
    async fn call(&mut self, due: DueRun) -> Result<(), Error> {
        let function = &mut self.function;
        let call = self.locks.scope(catch_panic("the job", async { function().await }));
        let (call, mut replies) = Ticket::offer(Some(due), call);

        let mut reply: Option<Reply> = None;
        let declined = async {
            reply = replies.recv().await;
            if matches!(reply, None | Some(Ok((_, true)))) {
                pending::<()>().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = call => result.flatten(),
            () = declined => Ok(()),
        };

        let CallInfo { function, path, .. } = &self.job.info;
        if let Err(error) = result {
            log!(error: function, %path, error, "a scheduled job has failed");
        }

        match reply.or_else(|| replies.try_recv().ok()) {
            Some(Ok((job, _))) => self.job = job,
            // The process that ran the last attempt has logged its failure, and `start` warns of an interruption.
            Some(Err(Error::JobFailed { .. })) => {}
            Some(Err(error)) => return Err(error),
            None => return Err(Error::config("the scheduled function has ended without calling its job")),
        }
        Ok(())
    }

    /// Reports an error that has kept the job from starting, and returns the time until the next try.
    fn pause_after(&mut self, error: &Error) -> Duration {
        let call @ CallInfo { function, path, .. } = &self.job.info;
        let is_outage = matches!(error, Error::Unavailable { .. });
        let is_expected = matches!(error, Error::Busy { .. } | Error::Closed { .. });
        if !is_expected && self.logged.replace(error.kind()) != Some(error.kind()) {
            log!(warn: function, %path, %error, "this scheduled job cannot start for now; zklock keeps trying");
            // An outage has its own alert, and must not raise this one for a job that still waits for its first time.
            if !is_outage {
                self.locks.notify(&Event::JobChecked { call, last_success: None });
            }
        }

        // The store's client limits its own attempts to reconnect, and the job must start soon after an outage.
        if is_outage {
            self.pauses = PAUSES;
        }
        self.pauses.next_pause()
    }

    fn forget_errors(&mut self) {
        self.pauses = PAUSES;
        self.logged = None;
    }
}
