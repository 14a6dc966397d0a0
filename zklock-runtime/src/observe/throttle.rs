//! Limits something that every call could cause, such as a warning or a sweep, to once a minute.

use std::time::Duration;

use crate::{background::clock::Tick, sync::Mutex};

const INTERVAL: Duration = Duration::from_mins(1);

/// The time at which the throttle has last let a caller pass.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<Option<Tick>>);

impl Throttle {
    /// Returns `true` at most once a minute.
    pub(crate) fn try_pass(&self, now: Tick) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|last| now.since(last) >= INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}
