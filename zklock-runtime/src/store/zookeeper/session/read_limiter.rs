//! Keeps bursts of reads from delaying heartbeats.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use tokio::sync::{Semaphore, SemaphorePermit, watch};

use crate::sync::Mutex;

/// Limits how many listings of one directory, and how many reads of single nodes, are in flight.
///
/// The server replies in request order. If a thousand tasks joined one queue together, a thousand
/// long listings would delay the reply to the next heartbeat. The session would then lose its locks
/// although the server is healthy.
#[derive(Debug)]
pub(crate) struct ReadLimiter {
    lists: [Semaphore; Self::STRIPES],
    nodes: Semaphore,
    /// For each path, the running query for the name of the lock's holder. Concurrent callers share
    /// its result.
    pub(crate) holders: Mutex<HashMap<Arc<str>, watch::Receiver<Holder>>>,
}

/// The name of a lock's holder, if its node contains one.
pub(crate) type Holder = Option<String>;

impl ReadLimiter {
    /// The number of semaphores for listings. Directories that hash to the same one only delay each
    /// other.
    const STRIPES: usize = 64;
    const AT_A_TIME: usize = 2;
    const NODES: usize = 64;

    /// Waits, in FIFO order, for a permit to list `directory`. Keep the permit until the reply
    /// arrives. Cancel-safe.
    pub(crate) async fn turn(&self, directory: &str) -> Option<SemaphorePermit<'_>> {
        let mut hasher = DefaultHasher::new();
        directory.hash(&mut hasher);
        let stripe = usize::try_from(hasher.finish() % Self::STRIPES as u64).unwrap_or(0);
        // This cannot fail, because the semaphore is never closed.
        self.lists[stripe].acquire().await.ok()
    }

    /// Waits for a permit to read a single node.
    pub(crate) async fn node_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.nodes.acquire().await.ok()
    }
}

impl Default for ReadLimiter {
    fn default() -> Self {
        Self {
            lists: std::array::from_fn(|_| Semaphore::new(Self::AT_A_TIME)),
            nodes: Semaphore::new(Self::NODES),
            holders: Mutex::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, task::Poll};

    use super::*;

    #[tokio::test]
    async fn a_third_listing_waits_only_for_its_own_directory() {
        let looks = ReadLimiter::default();
        let (first, _second) = (looks.turn("/a").await, looks.turn("/a").await);
        let mut third = pin!(looks.turn("/a"));
        let is_there = std::future::poll_fn(|context| Poll::Ready(third.as_mut().poll(context).is_ready()));
        assert!(!is_there.await);
        // At least one of ten other directories uses a different semaphore.
        let mut others = 0;
        for number in 0..10 {
            let path = format!("/{number}");
            let other = pin!(looks.turn(&path)).poll(&mut noop()).is_ready();
            others += usize::from(other);
        }
        assert!(others > 0);
        drop(first);
        assert!(third.await.is_some());
    }

    #[tokio::test]
    async fn concurrent_node_checks_are_limited() {
        let looks = ReadLimiter::default();
        let mut asking = Vec::new();
        while let Poll::Ready(turn) = pin!(looks.node_permit()).poll(&mut noop()) {
            asking.push(turn.unwrap());
            assert!(asking.len() <= ReadLimiter::NODES);
        }
        assert_eq!(asking.len(), ReadLimiter::NODES);
        asking.pop();
        assert!(looks.node_permit().await.is_some());
    }

    fn noop() -> std::task::Context<'static> {
        std::task::Context::from_waker(std::task::Waker::noop())
    }
}
