//! Pauses between retries.

use std::time::Duration;

/// An exponential backoff: each pause is twice as long as the previous one, up to a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    pub(crate) const fn new(first: Duration, longest: Duration) -> Self {
        Self { next: first, longest }
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.longest);
        pause
    }

    /// Sleeps for a random part of the next pause, so that clients which failed together do not
    /// retry together. This needs a Tokio runtime with timers.
    pub(crate) async fn pause(&mut self) {
        tokio::time::sleep(jitter(self.next_pause())).await;
    }
}

/// Returns a random duration between zero and `longest`.
pub(crate) fn jitter(longest: Duration) -> Duration {
    // The first 32 bits of a version 4 UUID come from the operating system. A generator with its own state, such
    // as `fastrand`, would give all forked children of a process the same pauses.
    longest.mul_f64(f64::from(uuid::Uuid::new_v4().as_fields().0) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        assert_eq!([(); 6].map(|()| backoff.next_pause().as_secs()), [1, 2, 4, 8, 10, 10]);
    }
}
