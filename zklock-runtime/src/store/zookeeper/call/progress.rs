//! Tracks what a call is waiting for.

use std::{
    sync::atomic::{AtomicU8, AtomicU64, Ordering},
    time::Duration,
};

use crate::background::clock::Tick;

/// Records what a call is waiting for, so that a timeout can report the right error.
#[derive(Debug)]
pub(crate) struct Progress {
    stage: AtomicU8,
    since: AtomicU64,
}

/// What a call is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Stage {
    /// The call waits for a reply from the server.
    Asking,
    /// The call waits for the callers ahead of it in the lock's queue.
    Queueing,
    /// The call waits for the server to remove an empty directory at the path of an unfair lock.
    BeforeDirectory,
}

impl Progress {
    /// Returns the progress of a call that starts now, in [`Stage::Asking`].
    pub(crate) fn start() -> Self {
        Self { stage: AtomicU8::new(Stage::Asking as u8), since: AtomicU64::new(Tick::now().as_nanos()) }
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.store(stage as u8, Ordering::Relaxed);
        self.since.store(Tick::now().as_nanos(), Ordering::Relaxed);
    }

    /// Returns how long the call has been in its current stage.
    pub(crate) fn lasts(&self) -> Duration {
        Tick::from_nanos(self.since.load(Ordering::Relaxed)).elapsed()
    }

    pub(crate) fn stage(&self) -> Stage {
        [Stage::Queueing, Stage::BeforeDirectory]
            .into_iter()
            .find(|&stage| stage as u8 == self.stage.load(Ordering::Relaxed))
            .unwrap_or(Stage::Asking)
    }
}
