//! Tracks what a call is waiting for.

use std::time::Duration;

use crate::{background::clock::Tick, sync::Mutex};

/// Records what a call is waiting for, so that a timeout can report the right error.
#[derive(Debug)]
pub(crate) struct Progress(Mutex<(Stage, Tick)>);

/// What a call is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
        Self(Mutex::new((Stage::Asking, Tick::now())))
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        *self.0.lock() = (stage, Tick::now());
    }

    /// Returns how long the call has been in its current stage.
    pub(crate) fn lasts(&self) -> Duration {
        self.0.lock().1.elapsed()
    }

    pub(crate) fn stage(&self) -> Stage {
        self.0.lock().0
    }
}
