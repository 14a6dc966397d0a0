//! A run of a job, from its stored start to its stored outcome.

use std::sync::Arc;

use super::{due::Due, record::RunRecord};
use crate::{
    boxed::BoxFuture,
    call::{
        granted::{Call, end},
        run_body::Interrupted,
    },
    error::Error,
    handle::guard::Guard,
    observe::{self, CallInfo, Event, log},
    store::job::{JobOutcome, Record},
};

/// A run whose start has been stored. Dropping it releases the lock, and leaves the run interrupted.
#[derive(Debug)]
pub struct JobRun {
    call: Call,
    record: Arc<RunRecord>,
    /// Makes `shutdown` admit calls and wait until the outcome is stored, even if the lock has ended.
    _shutdown_delay: Arc<()>,
}

impl JobRun {
    pub(super) fn new(guard: Guard, record: RunRecord) -> Self {
        Self {
            _shutdown_delay: guard.locks().keep_open(),
            call: Call::new(guard, false),
            record: record.into(),
        }
    }

    pub(super) fn record(&self) -> &Arc<RunRecord> {
        &self.record
    }

    /// Returns the value of a `#[due]` parameter.
    pub fn due(&self) -> Due {
        self.record.rules.periods.due_at(self.record.start.started)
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
                let ended = self.ended(has_succeeded);
                self.finish_as(ended, verdict.as_ref().map_or_else(Error::kind, |()| "released")).await;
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
        let ended = self.ended(has_succeeded);
        self.finish_as(ended, "released")
    }

    fn ended(&self, has_succeeded: bool) -> Record {
        let outcome = if has_succeeded { JobOutcome::Succeeded } else { JobOutcome::Failed };
        Record { outcome, ..self.record.start }
    }

    /// Stores `ended`, releases the lock, and reports `call_outcome` to the span and the observer.
    pub(super) fn finish_as(self, ended: Record, call_outcome: &'static str) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let locks = self.guard().locks().clone();
            let hold = self.guard().hold().clone();
            let CallInfo { function, path, .. } = &self.record.info;

            let outcome = ended.outcome;
            if ended != self.record.start
                && let Err(error) = self.record.store(ended).await
            {
                log!(warn: function, %path, %outcome, %error, "the outcome of this job could not be stored, so \
                    other calls may take the run for an interrupted one");
            }
            if outcome == JobOutcome::Succeeded {
                let last_success = Some(ended.start_time());
                locks.notify(&Event::JobChecked { call: &self.record.info, last_success });
            } else {
                self.guard().span().job_failed();
            }

            observe::outcome(self.guard().span(), call_outcome);
            drop(self);
            locks.wait_for_release(&hold).await;
        })
    }
}
