//! The time limits that tell a slow server from a silent one.

use std::{sync::Arc, time::Duration};

use super::driver::Driver;
use crate::{background::clock::Tick, hold::Hold};

/// The limits for ending one transaction. They grow with the round trip of its
/// first statement, because a limit that expires makes more work for the server, or leaves an outcome unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    round_trip: Duration,
    began: Tick,
}

impl Patience {
    /// A longer measurement shows a stall or a wait for a lock, rather than the distance to the server.
    const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(500);

    /// Returns the limits for a transaction or savepoint that has just begun.
    pub(crate) fn new(round_trip: Duration) -> Self {
        Self { round_trip: round_trip.min(Self::LONGEST_ROUND_TRIP), began: Tick::now() }
    }

    /// Returns how long a reply may stay pending before zklock assumes that the body has left a statement running.
    pub(crate) fn for_pending_reply(self) -> Duration {
        Duration::from_millis(100) + 2 * self.round_trip
    }

    /// Does the same where giving up early costs more on InnoDB, because the reply may show a conflict or end a
    /// large rollback. This limit still leaves the lock `hold` time to end normally.
    pub(crate) fn for_pending_undo<DB: Driver>(self, hold: &Arc<Hold>) -> Duration {
        const LONGEST: Duration = Duration::from_secs(1);

        let usual = self.for_pending_reply();
        if !DB::ENDS_ON_CONFLICT || hold.check().is_err() {
            return usual;
        }
        hold.remaining().map_or(LONGEST, |left| LONGEST.min(left / 4)).max(usual)
    }

    /// Returns the limit for a few statements that wait for nothing.
    pub(crate) fn for_statements(self) -> Duration {
        Duration::from_secs(2) + 6 * self.round_trip
    }

    /// Returns the limit for undoing the writes. InnoDB can take several times as long as it took to make them.
    pub(crate) fn for_undo<DB: Driver>(self) -> Duration {
        let undo = if DB::UNDOES_AT_ONCE { Duration::ZERO } else { 4 * self.began.elapsed() };
        self.for_statements() + undo
    }

    /// Adds to `limit` the time for a login and several prepared statements.
    pub(crate) fn with_login(self, limit: Duration) -> Duration {
        limit + 25 * self.round_trip
    }
}
