//! A FIFO queue for the write transactions of each SQLite pool.
//!
//! SQLite's waiters sleep and retry, so its write lock is often idle and some waiters starve.
//! Transactions of one pool wait here instead. The queue only improves speed and fairness; SQLite's
//! own lock still provides the exclusion.

use std::{sync::Arc, time::Duration};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// The longest time that a transaction waits in this in-process queue. After that, it goes ahead
/// and waits for SQLite's write lock, where SQLite's own timeout applies.
const MAX_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct WriterQueue(Arc<Mutex<()>>);

pub(crate) type WriterPermit = OwnedMutexGuard<()>;

impl WriterQueue {
    /// Waits for this transaction's turn, or returns `None` after `MAX_WAIT`. This method is
    /// cancel-safe.
    pub(crate) async fn turn(&self) -> Option<WriterPermit> {
        tokio::time::timeout(MAX_WAIT, self.0.clone().lock_owned()).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_writer_blocks_only_its_own_pool_and_only_for_a_limited_time() {
        let writers = WriterQueue::default();
        let first = writers.turn().await.unwrap();
        assert!(WriterQueue::default().turn().await.is_some());
        assert!(writers.turn().await.is_none());
        drop(first);
        assert!(writers.turn().await.is_some());
    }
}
