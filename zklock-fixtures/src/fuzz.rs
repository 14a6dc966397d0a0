use std::{
    collections::hash_map::RandomState,
    future::{Future, poll_fn},
    hash::{BuildHasher, Hasher},
    pin::pin,
    task::Poll,
};

/// The moment at which [`poll_times`] drops a future that has used up its polls.
#[derive(Clone, Copy, Debug)]
pub enum DropAt {
    /// Right after its last poll.
    Once,
    /// At its next wake-up. The event that the future waits for has then happened, but the future
    /// has not seen it.
    Wake,
}

/// Polls `future` at most `polls` times, then drops it. Returns `None` if it had not completed by
/// then.
pub async fn poll_times<F: Future>(polls: usize, drop_at: DropAt, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut left = polls;
    poll_fn(move |context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match (future.as_mut().poll(context), drop_at) {
            (Poll::Ready(output), _) => Poll::Ready(Some(output)),
            (Poll::Pending, DropAt::Once) if left == 0 => Poll::Ready(None),
            (Poll::Pending, _) => Poll::Pending,
        }
    })
    .await
}

/// A random number generator with a new seed in every run. Tests print the seed when they fail.
#[derive(Debug)]
pub struct Random {
    /// The seed of this run.
    pub seed: u64,
    state: u64,
}

impl Random {
    /// Returns a generator with a new seed.
    #[expect(clippy::new_without_default, reason = "no two generators are the same")]
    pub fn new() -> Self {
        let seed = RandomState::new().build_hasher().finish() | 1;
        Self { seed, state: seed }
    }

    /// Returns a number below `bound`, using xorshift.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state % bound
    }
}
