//! Changes the record of a run after its start has been stored.

use std::{sync::Arc, time::Duration};

use super::rules::Rules;
use crate::{
    call::acquire::LockRequest,
    error::Error,
    hold::Hold,
    observe::{CallInfo, log},
    store::job::{Change, JobRequest, Record, duration_of},
};

/// The pause before a run sends its write again.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a run tries to store its outcome even if its lock has ended, or the store rejects the write.
const OUTCOME_TIME: Duration = Duration::from_secs(10);

/// The stored start of a run.
#[derive(Debug)]
pub(super) struct RunRecord {
    pub(super) request: LockRequest,
    pub(super) hold: Arc<Hold>,
    pub(super) info: CallInfo,
    pub(super) rules: Rules,
    pub(super) start: Record,
    /// Whether the previous attempt has left no outcome.
    pub(super) follows_interruption: bool,
    /// The target of [`JobRequest::call`].
    pub(super) in_progress: Arc<()>,
}

impl RunRecord {
    /// Replaces the run's start or its [`last_attempt`](Self::last_attempt) with `to`. This write needs no lock, because
    /// it changes nothing once another run has started.
    pub(super) async fn store(&self, to: Record) -> Result<(), Error> {
        let locks = &self.request.locks;
        let CallInfo { function, path, .. } = &self.info;
        let mut from = self.start.encode();
        let began = locks.clock().now();
        let mut has_warned = false;

        loop {
            let at_least = locks.clock().now() + OUTCOME_TIME;
            let wait_until =
                locks.store().lease().map_or(at_least, |lease| lease.valid_until().max(at_least));
            let request = JobRequest {
                path: path.clone(),
                change: Some(Change { from, to: to.encode() }),
                wait_until,
                is_holder: true,
                outlasts_queue: true,
                call: Arc::downgrade(&self.in_progress),
            };
            let error = match locks.store().job(request).await.map(|reply| reply.stored) {
                Ok(stored) if stored == Some(to.encode()) => return Ok(()),
                Ok(Some(stored)) if stored != from && stored == self.last_attempt().encode() => {
                    from = stored;
                    continue;
                }
                Ok(_) => {
                    let reason = "another run has started, or the record was reset";
                    return Err(Error::backend(Some(path.clone()), reason));
                }
                Err(error) if self.may_retry(&error, locks.clock().elapsed(began)) => error,
                Err(error) => return Err(error),
            };

            if !std::mem::replace(&mut has_warned, true) {
                log!(warn: function, %path, outcome = %to.outcome, %error, "the outcome of this job is not stored \
                    yet; zklock keeps the job's lock and tries again");
            }
            locks.background().sleep_until(locks.clock().now() + PAUSE).await;
        }
    }

    /// Returns the run's start with the highest number of an attempt, which no call follows in this period.
    pub(super) fn last_attempt(&self) -> Record {
        Record { attempt: Record::MAX_ATTEMPTS, ..self.start }
    }

    /// Decides whether to send the outcome again. No standby takes the run for interrupted while its lock
    /// is held, but an error that never ends must not block the runs of later periods.
    fn may_retry(&self, error: &Error, elapsed: Duration) -> bool {
        let limit = match error {
            Error::Unavailable { .. } if self.hold.remaining().is_some() => Duration::MAX,
            Error::Unavailable { .. } => {
                duration_of(self.rules.periods.length_at(self.start.started)).max(OUTCOME_TIME)
            }
            Error::Backend { .. } => OUTCOME_TIME,
            _ => return false,
        };
        elapsed < limit && self.hold.status().is_ok()
    }
}
