//! Takes turns at a database that has one writer at a time.
//!
//! SQLite lets those who wait for its write lock sleep and try again, so the lock lies idle and some never get it. The transactions
//! of one pool queue here instead. Nothing depends on it but speed and order: the database's own lock still decides.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

/// After this time the database is asked anyway, which applies its own limits.
const PATIENCE: Duration = Duration::from_millis(250);

/// The queue of each pool, by its id.
#[derive(Debug, Default)]
pub(super) struct Writers(Mutex<HashMap<usize, Weak<Queue<()>>>>);

pub(super) type Turn = OwnedMutexGuard<()>;

impl Writers {
    /// Cancel-safe.
    pub(super) async fn turn(&self, pool: usize) -> Option<Turn> {
        tokio::time::timeout(PATIENCE, self.queue(pool).lock_owned()).await.ok()
    }

    fn queue(&self, pool: usize) -> Arc<Queue<()>> {
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
    async fn a_turn_holds_up_its_own_pool_only_and_not_for_ever() {
        let writers = Writers::default();
        let first = writers.turn(1).await.unwrap();
        assert!(writers.turn(2).await.is_some());
        assert!(writers.turn(1).await.is_none());
        drop(first);
        assert!(writers.turn(1).await.is_some());
    }
}
