//! What one call of a job has learned so far.

use std::sync::Arc;

use crate::{
    background::clock::Tick,
    handle::locks::Locks,
    store::job::{JobRecord, Record, time_of},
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
}

impl JobCall {
    /// Begins a call now.
    pub fn new(locks: &Locks) -> Self {
        Self { called: locks.clock().now(), progress: Arc::default() }
    }

    /// Returns whether `run` started before the period of this call, and so cannot give its result.
    pub fn is_later_than(&self, run: &JobRecord) -> bool {
        self.progress.lock().due.is_some_and(|due| run.started < time_of(due))
    }
}
