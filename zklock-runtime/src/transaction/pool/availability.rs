//! Stops asking for second connections that do not arrive, if the callers can do without them.
//!
//! A full connection pooler makes a second connection wait for the very transaction that wants it. A
//! transaction with many inner locks would then spend its whole `timeout` on such waits.

use std::time::Duration;

use crate::{background::clock::Tick, sync::Mutex};

const PAUSE: Duration = Duration::from_secs(30);

/// Remembers whether a second connection for one pool has lately taken too long.
#[derive(Default)]
pub(crate) struct Availability {
    paused_until: Mutex<Option<Tick>>,
}

impl Availability {
    /// Awaits `work` for up to a twentieth of the lock's `remaining` time. After that limit has been
    /// reached, calls return `None` at once for the length of [`PAUSE`].
    pub(crate) async fn try_briefly<T>(
        &self,
        remaining: Option<Duration>,
        work: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        const LONGEST_TRY: Duration = Duration::from_secs(2);

        let limit = remaining.map_or(LONGEST_TRY, |left| LONGEST_TRY.min(left / 20));
        if self.paused_until.lock().is_some_and(|until| Tick::now() < until) {
            return None;
        }
        tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
            *self.paused_until.lock() = Some(Tick::now() + PAUSE);
            None
        })
    }
}
