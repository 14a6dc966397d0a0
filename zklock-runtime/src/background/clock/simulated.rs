//! Lets a unit test run code that reads [`Tick::now`] on Tokio's paused clock.

use std::{cell::Cell, time::Duration};

use tokio::time::Instant;

use super::Tick;

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes [`Tick::now`] on this thread follow the clock of the current runtime, until it is dropped.
pub(crate) struct SimulatedTime(());

impl SimulatedTime {
    pub(crate) fn start() -> Self {
        START.set(Some(Instant::now()));
        Self(())
    }
}

impl Drop for SimulatedTime {
    fn drop(&mut self) {
        START.set(None);
    }
}

pub(super) fn now() -> Option<Tick> {
    START.get().map(|start| Tick(0) + Duration::from_hours(1) + start.elapsed())
}
