//! Pauses between retries.

use std::time::Duration;

use uuid::Uuid;

/// Exponential backoff with full jitter, so that clients which failed together do not retry
/// together.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    pub(crate) fn new(first: Duration, longest: Duration) -> Self {
        Self { next: first, longest }
    }

    /// Returns the backoff for a request whose reply was lost. The client library reconnects during
    /// the pauses.
    pub(crate) fn of_request() -> Self {
        Self::new(Duration::from_millis(10), Duration::from_secs(1))
    }

    pub(crate) async fn pause(&mut self) {
        let most = u64::try_from(self.next.as_micros()).unwrap_or(u64::MAX).max(1);
        self.next = (self.next * 2).min(self.longest);
        // The last 62 bits of a version 4 UUID are random, so no random number generator is needed.
        let drawn = Uuid::new_v4().as_u64_pair().1 & 0x3fff_ffff_ffff_ffff;
        tokio::time::sleep(Duration::from_micros(drawn % most)).await;
    }
}
