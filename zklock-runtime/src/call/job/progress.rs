//! What one call of a job has learned so far.

use std::{sync::Arc, time::SystemTime};

use crate::{background::clock::Tick, handle::locks::Locks, store::job::time_of, sync::Mutex};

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
    pub(super) is_behind_hanging_run: bool,
}

impl JobCall {
    /// Begins a call now.
    pub fn new(locks: &Locks) -> Self {
        Self { called: locks.clock().now(), progress: Arc::default() }
    }

    /// Returns the start of the call's period, once the call has read the store's clock.
    pub fn period_start(&self) -> Option<SystemTime> {
        self.progress.lock().due.map(time_of)
    }

    /// Returns whether the call has found a run of an earlier period that has lasted more than a whole period.
    pub fn is_behind_hanging_run(&self) -> bool {
        self.progress.lock().is_behind_hanging_run
    }
}
