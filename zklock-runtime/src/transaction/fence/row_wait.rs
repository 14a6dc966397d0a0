//! Limits the wait for fence rows that an earlier holder's transaction still has locked.
//!
//! A transaction can outlast its lock: the application may have begun it, or its process may be
//! paused. The next holder then finds the fence row locked. That holder waits there only briefly, so
//! that it can give up its grant and ask again.

use std::{sync::Arc, time::Duration};

use crate::{background::clock::Tick, error::Error, hold::Hold, transaction::pool::NEGLIGIBLE_WAIT};

/// How one attempt to begin a transaction waits for its fence rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowWait {
    pub(crate) limit: Duration,
    /// Whether a row was found locked before, so that the call should check the rows before BEGIN.
    pub(crate) was_locked: bool,
}

impl RowWait {
    /// The wait of a call that has already found a row locked.
    pub(crate) const AGAIN: Self = Self { limit: Duration::from_millis(5), was_locked: true };
}

/// The time that a lock had left before its call began to wait for fence rows or for a `once` key.
pub(crate) struct TimeLeft {
    pub(crate) remaining: Option<Duration>,
    since: Tick,
}

impl TimeLeft {
    pub(crate) fn now(hold: &Hold) -> Self {
        Self { remaining: hold.remaining(), since: Tick::now() }
    }

    /// Notes the time left. Without `wait`, the `timeout` is what limits the wait, and keeps running.
    pub(crate) fn of(hold: &Hold, wait: Option<RowWait>) -> Self {
        Self { remaining: wait.and_then(|_| hold.remaining()), since: Tick::now() }
    }

    /// Checks that the lock is still held, and postpones its deadline by the time spent waiting.
    pub(crate) fn restore(&self, hold: &Arc<Hold>) -> Result<(), Error> {
        hold.check().map_err(|reason| hold.error(reason))?;
        if self.remaining.is_some() && self.since.elapsed() >= NEGLIGIBLE_WAIT {
            hold.restart(self.remaining).map_err(|reason| hold.error(reason))?;
        }
        Ok(())
    }
}
