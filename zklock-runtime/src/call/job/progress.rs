//! What one call of a job has learned so far.

use std::sync::Arc;

use crate::{
    background::clock::Tick,
    handle::locks::Locks,
    store::job::{JobOutcome, JobRecord, Record, time_of},
    sync::Mutex,
};

/// One call of a job. It outlives its `Locks`, so a standby that reconnects keeps its period.
#[derive(Clone, Debug)]
pub struct JobCall {
    pub(super) called: Tick,
    pub(super) progress: Arc<Mutex<Progress>>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The start of the call's period, once the call has read the store's clock.
    pub(super) due: Option<i64>,
    /// The record that the call has read last.
    pub(super) seen: Option<Record>,
    has_missed_outcome: bool,
}

impl Progress {
    pub(super) fn on_read(&mut self, record: Option<Record>) {
        if let (Some(due), Some(earlier), Some(later)) = (self.due, self.seen, record) {
            let was_awaited = earlier.started >= due && earlier.outcome == JobOutcome::Started;
            self.has_missed_outcome |= was_awaited && later.started > earlier.started && later.attempt == 1;
        }
        self.seen = record;
    }
}

impl JobCall {
    /// Begins a call now.
    pub fn new(locks: &Locks) -> Self {
        Self { called: locks.clock().now(), progress: Arc::default() }
    }

    /// Returns whether the run of a later period has replaced a run whose outcome this call was waiting for.
    pub fn has_missed_outcome(&self) -> bool {
        self.progress.lock().has_missed_outcome
    }

    /// Returns whether `run` started before the period of this call, and so cannot give its result.
    pub fn is_later_than(&self, run: &JobRecord) -> bool {
        self.progress.lock().due.is_some_and(|due| run.started < time_of(due))
    }
}
