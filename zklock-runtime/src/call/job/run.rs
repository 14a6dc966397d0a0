//! A run of a job, from its stored start to its stored outcome.

use std::{sync::Arc, time::Duration};

use crate::{
    boxed::BoxFuture,
    call::{
        granted::{Call, end},
        run_body::Interrupted,
    },
    error::Error,
    handle::guard::Guard,
    observe::{self, CallInfo, Event, log},
    store::job::{Change, JobOutcome, JobRequest, Record},
};

/// The pause before a run asks the store again to write its outcome.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a run tries to store its outcome even if its lock has ended, or the store rejects the write.
const OUTCOME_TIME: Duration = Duration::from_secs(10);

/// A run whose start has been stored. Dropping it releases the lock, and leaves the run interrupted.
#[derive(Debug)]
pub struct JobRun {
    call: Call,
    info: CallInfo,
    record: Record,
    period: Duration,
    /// The target of [`JobRequest::call`].
    in_progress: Arc<()>,
    /// Makes `shutdown` wait for the outcome even if the lock has ended.
    _shutdown_delay: Arc<()>,
}

impl JobRun {
    pub(super) fn new(
        guard: Guard,
        info: CallInfo,
        record: Record,
        period: Duration,
        in_progress: Arc<()>,
    ) -> Self {
        Self {
            _shutdown_delay: guard.locks().delay_shutdown(),
            call: Call::new(guard, false),
            info,
            record,
            period,
            in_progress,
        }
    }

    /// Returns the locked call under which the body runs.
    pub fn call(&self) -> &Call {
        &self.call
    }

    /// Returns the guard of the job's lock.
    pub fn guard(&self) -> &Guard {
        &self.call.guard
    }

    /// Ends the run, and returns the body's result. A success counts only if the lock has lasted until the end of
    /// the body, because another run may have overlapped it otherwise.
    pub async fn leave<R>(
        self,
        output: Result<R, Interrupted>,
        is_success: fn(&R) -> bool,
    ) -> Result<R, Error> {
        match output {
            Ok(result) => {
                let has_succeeded = is_success(&result);
                let verdict = if has_succeeded { self.guard().check() } else { Ok(()) };
                self.finish_as(has_succeeded, verdict.as_ref().map_or_else(Error::kind, |()| "released"))
                    .await;
                verdict.map(|()| result)
            }
            Err(interrupted) => {
                let error = interrupted.error(self.guard().hold());
                Err(end(self.call, error).await)
            }
        }
    }

    /// Stores the outcome, and then releases the lock. A failure is only logged, because the body's
    /// work is done either way.
    pub fn finish(self, has_succeeded: bool) -> BoxFuture<'static, ()> {
        self.finish_as(has_succeeded, "released")
    }

    /// Does the same, and reports `call_outcome` to the span and the observer.
    fn finish_as(self, has_succeeded: bool, call_outcome: &'static str) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let locks = self.guard().locks().clone();
            let hold = self.guard().hold().clone();
            let CallInfo { function, path, .. } = &self.info;

            let outcome = if has_succeeded { JobOutcome::Succeeded } else { JobOutcome::Failed };
            if let Err(error) = self.store(outcome).await {
                log!(warn: function, %path, %outcome, error, "the outcome of this job could not be stored, so \
                    other calls may take the run for an interrupted one");
            }
            if has_succeeded {
                let last_success = Some(self.record.start_time());
                locks.notify(&Event::JobChecked { call: &self.info, last_success });
            } else {
                self.guard().span().job_failed();
            }

            observe::outcome(self.guard().span(), call_outcome);
            drop(self);
            locks.wait_for_release(&hold).await;
        })
    }

    /// This write needs no lock, because it changes nothing once another run has started.
    async fn store(&self, outcome: JobOutcome) -> Result<(), String> {
        let locks = self.guard().locks();
        let CallInfo { function, path, .. } = &self.info;
        let change = Change { from: self.record.encode(), to: Record { outcome, ..self.record }.encode() };
        let began = locks.clock().now();
        let mut has_warned = false;

        loop {
            let at_least = locks.clock().now() + OUTCOME_TIME;
            let wait_until =
                locks.store().lease().map_or(at_least, |lease| lease.valid_until().max(at_least));
            let request = JobRequest {
                path: path.clone(),
                change: Some(change),
                wait_until,
                is_holder: true,
                outlasts_queue: true,
                call: Arc::downgrade(&self.in_progress),
            };
            let error = match locks.store().job(request).await {
                Ok(reply) if reply.stored == Some(change.to) => return Ok(()),
                Ok(_) => return Err("another run has started, or the record was reset".to_owned()),
                Err(error) if self.may_retry(&error, locks.clock().elapsed(began)) => error,
                Err(error) => return Err(error.to_string()),
            };

            if !std::mem::replace(&mut has_warned, true) {
                log!(warn: function, %path, %outcome, %error, "the outcome of this job is not stored yet; zklock \
                    keeps the job's lock and tries again");
            }
            locks.background().sleep_until(locks.clock().now() + PAUSE).await;
        }
    }

    /// Decides whether to send the outcome again. No standby takes the run for interrupted while its lock
    /// is held, but an error that never ends must not block the runs of later periods.
    fn may_retry(&self, error: &Error, elapsed: Duration) -> bool {
        let limit = match error {
            Error::Unavailable { .. } if self.guard().remaining().is_some() => Duration::MAX,
            Error::Unavailable { .. } => self.period.max(OUTCOME_TIME),
            Error::Backend { .. } => OUTCOME_TIME,
            _ => return false,
        };
        elapsed < limit && self.guard().is_held()
    }
}
