use std::{
    sync::atomic::{AtomicU8, AtomicU64, Ordering},
    time::Duration,
};

use crate::background::clock::Tick;

/// The stage, for whoever must say why there was not enough time.
#[derive(Debug)]
pub(super) struct Progress {
    stage: AtomicU8,
    since: AtomicU64,
}

/// What is being waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Stage {
    /// The server.
    Asking,
    /// Those before us.
    Queueing,
    /// The server, to sweep away a directory that stands where a plain node should.
    BeforeDirectory,
}

impl Progress {
    /// Of a call that starts now, by asking.
    pub(super) fn start() -> Self {
        Self { stage: AtomicU8::new(Stage::Asking as u8), since: AtomicU64::new(Tick::now().as_nanos()) }
    }

    pub(super) fn is(&self, stage: Stage) {
        self.stage.store(stage as u8, Ordering::Relaxed);
        self.since.store(Tick::now().as_nanos(), Ordering::Relaxed);
    }

    /// For how long this has been waited for.
    pub(super) fn lasts(&self) -> Duration {
        Tick::from_nanos(self.since.load(Ordering::Relaxed)).elapsed()
    }

    pub(super) fn stage(&self) -> Stage {
        [Stage::Queueing, Stage::BeforeDirectory]
            .into_iter()
            .find(|&stage| stage as u8 == self.stage.load(Ordering::Relaxed))
            .unwrap_or(Stage::Asking)
    }
}
