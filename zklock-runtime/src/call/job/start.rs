//! Takes a call from its request to the stored start of a run.

use std::time::Duration;

use uuid::Uuid;

use super::{
    check::check,
    rules::{Decision, Reading, Rules},
    run::JobRun,
};
use crate::{
    background::clock::Tick,
    call::acquire::{Acquiring, LockRequest, Via},
    error::{Cause, Error},
    handle::guard::Guard,
    observe::{self, CallInfo, Event, log},
    store::{
        BoxFuture,
        job::{Change, JobOutcome, JobRequest, Record, millis},
    },
};

/// The time that a request for the record gets even if the call's `wait` is shorter. The request may
/// have to open a connection first.
const MIN_REQUEST_TIME: Duration = Duration::from_secs(5);

/// Waits until the call may run its body. Returns `None` if another call has succeeded.
pub(crate) fn start(
    request: Result<LockRequest, Error>,
    period: Duration,
    attempts: u32,
) -> BoxFuture<Result<Option<JobRun>, Error>> {
    Box::pin(async move {
        let mut call = Starting::new(request?, period, attempts)?;
        let locks = call.request.locks.clone();
        locks.notify(&Event::JobChecked { call: &call.info, last_success: None });
        let granted = tokio::select! {
            biased;
            () = locks.stopping() => Err(Error::Closed),
            granted = call.acquire_if_due() => granted,
        };
        let Some((guard, due)) = granted? else { return Ok(None) };
        let hold = guard.hold().clone();
        let stored = tokio::select! {
            biased;
            reason = guard.lost() => Err(hold.error(reason)),
            stored = call.store_start(&guard, due) => stored,
        };
        let result = match stored {
            Ok(Some(record)) => return Ok(Some(JobRun::new(guard, call.info, record))),
            Ok(None) => Ok(None),
            Err(error) => Err(error.with_rolled_back(true)),
        };
        observe::outcome(guard.span(), result.as_ref().map_or_else(Error::kind, |_| "repeated"));
        drop(guard);
        locks.wait_for_release(&hold).await;
        result
    })
}

/// A call whose body has not started.
struct Starting {
    request: LockRequest,
    info: CallInfo,
    rules: Rules,
    called: Tick,
    wait_until: Tick,
}

impl Starting {
    fn new(mut request: LockRequest, period: Duration, attempts: u32) -> Result<Self, Error> {
        let rules = check(&request, period, attempts)?;
        if request.written.wait_is_default {
            // A standby must outlast the other attempts, because no later call may come in this period.
            let all_attempts = request.options.timeout.map(|timeout| timeout.saturating_mul(attempts));
            request.options.wait = all_attempts.map(|time| time.saturating_add(period));
        }
        let info = CallInfo::new(request.paths.first(), &request.options, request.written.template);
        let called = request.locks.clock().now();
        let wait_until = request.options.wait.map_or(Tick::NEVER, |wait| called + wait);
        Ok(Self { request, info, rules, called, wait_until })
    }

    /// Returns the lock and the start of the call's period, unless the record already has the result.
    async fn acquire_if_due(&mut self) -> Result<Option<(Guard, i64)>, Error> {
        let (reading, sent) = self.exchange(None).await?;
        // This estimate of the call's time is never too early. An earlier time could be in the
        // previous period, whose success must not count.
        let due = self.rules.period_of_call(reading.now - millis(sent.since(self.called)));
        match self.rules.decide(due, reading) {
            Decision::Succeeded => return Ok(None),
            Decision::Exhausted(last) if last.outcome == JobOutcome::Failed => return Err(self.failed(last)),
            // Only the holder of the lock can tell a running job from an interrupted one.
            Decision::Exhausted(_) | Decision::Start { .. } => {}
        }
        let mut request = self.request.clone();
        let locks = &self.request.locks;
        if due > reading.now {
            let early = Duration::from_millis(due.abs_diff(reading.now));
            self.wait_until = self.wait_until + early;
            locks.background().sleep_until(locks.clock().now() + early).await;
        }
        request.options.wait = request.options.wait.map(|_| self.wait_until.since(locks.clock().now()));
        let guard = match request.start(Via::Queue) {
            Acquiring::Ready(result) => result?,
            Acquiring::Pending(grant) => grant.await?,
        };
        Ok(Some((guard, due)))
    }

    /// Stores the start of a run, and returns its record. Returns `None` if another call has succeeded.
    async fn store_start(&self, guard: &Guard, due: i64) -> Result<Option<Record>, Error> {
        let (mut reading, _) = self.exchange(None).await?;
        loop {
            guard.check()?;
            self.warn_about(reading);
            let record = match self.rules.decide(due, reading) {
                Decision::Succeeded => return Ok(None),
                Decision::Exhausted(last) => return Err(self.failed(last)),
                Decision::Start { started, attempt } => {
                    let nonce = Uuid::new_v4().as_fields().0 % 1000;
                    Record { started, attempt, nonce, outcome: JobOutcome::Started }
                }
            };
            if !(0..=Record::LATEST_START).contains(&record.started) {
                return Err(self.unusable_store("its clock is not between the years 1970 and 2262"));
            }
            let last = reading.last;
            let change = Change { from: last.map_or(Record::RESET, Record::encode), to: record.encode() };
            (reading, _) = self.exchange(Some(change)).await?;
            if reading.last == Some(record) {
                return guard.check().map(|()| Some(record));
            }
            if reading.last == last {
                return Err(self.unusable_store("it ignored a write to the job's record; check for triggers"));
            }
        }
    }

    /// Sends one request for the record. Also returns the local time that belongs to the store's time.
    async fn exchange(&self, change: Option<Change>) -> Result<(Reading, Tick), Error> {
        let (locks, path) = (&self.request.locks, &self.info.path);
        let wait_until = self.wait_until.max(locks.clock().now() + MIN_REQUEST_TIME);
        let reply = locks.store().job(JobRequest { path: path.clone(), change, wait_until }).await?;
        let delay = millis(locks.clock().elapsed(reply.sent));
        let reading = Reading { last: Record::read(path, reply.stored)?, now: reply.now, delay };
        if let Some(last) = reading.last
            && last.outcome == JobOutcome::Succeeded
            && !self.rules.is_in_future(last.started, reading)
        {
            locks.notify(&Event::JobChecked { call: &self.info, last_success: Some(last.start_time()) });
        }
        Ok((reading, reply.sent))
    }

    /// Logs what is wrong with a record that was read under the lock.
    fn warn_about(&self, reading: Reading) {
        let Some(Record { started, attempt, outcome, .. }) = reading.last else { return };
        let CallInfo { function, path, .. } = &self.info;
        if self.rules.is_in_future(started, reading) {
            log!(warn: function, %path, started_ms = started, "the record of this job is more than a period \
                in the future, so zklock replaces it and runs the job; check the clock of the lock store");
        } else if outcome == JobOutcome::Started {
            log!(warn: function, %path, started_ms = started, attempt, "the last run of this job was \
                interrupted, or could not store its outcome; check how much of its work was done");
        }
    }

    fn failed(&self, last: Record) -> Error {
        let interrupted = last.outcome == JobOutcome::Started;
        Error::JobFailed { path: self.info.path.clone(), attempts: last.attempt, interrupted }
    }

    fn unusable_store(&self, reason: &str) -> Error {
        Error::Backend { path: Some(self.info.path.clone()), source: Cause::new(reason) }
    }
}
