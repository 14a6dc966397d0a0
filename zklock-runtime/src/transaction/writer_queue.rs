//! A FIFO queue for the write transactions of each SQLite pool.
//!
//! SQLite's waiters sleep and retry, so its write lock is often idle and some waiters starve.
//! Transactions of one pool wait here instead. The queue only improves speed and fairness; SQLite's
//! own lock still provides the exclusion.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

use crate::sync::Mutex;

/// The longest time that a transaction waits in this in-process queue. After that, it goes ahead
/// and waits for SQLite's write lock, where SQLite's own timeout applies.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// The writer queue of each pool, keyed by pool id.
#[derive(Debug, Default)]
pub(super) struct WriterQueues(Mutex<HashMap<usize, Weak<Queue<()>>>>);

pub(super) type WriterPermit = OwnedMutexGuard<()>;

impl WriterQueues {
    /// Waits for this transaction's turn, or returns `None` after `MAX_WAIT`. This method is
    /// cancel-safe.
    pub(super) async fn turn(&self, pool: usize) -> Option<WriterPermit> {
        tokio::time::timeout(MAX_WAIT, self.queue(pool).lock_owned()).await.ok()
    }

    fn queue(&self, pool: usize) -> Arc<Queue<()>> {
        let mut queues = self.0.lock();
        queues.get(&pool).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::default();
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(pool, Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_writer_blocks_only_its_own_pool_and_only_for_a_limited_time() {
        let writers = WriterQueues::default();
        let first = writers.turn(1).await.unwrap();
        assert!(writers.turn(2).await.is_some());
        assert!(writers.turn(1).await.is_none());
        drop(first);
        assert!(writers.turn(1).await.is_some());
    }
}
