//! Lets concurrent `until_commit` calls take turns in a transaction that they share (G1, G14).
//!
//! tokio-postgres and SeaORM run statements through shared references. Two calls could otherwise both
//! re-enter one lock of their transaction. Even on different paths, one call's rollback to its savepoint
//! would undo the lock and the writes of the other.
//!
//! Even a call with a `wait` of zero waits for up to 5 s for its turn.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

use crate::sync::Mutex;

type Queues = BTreeMap<(usize, usize), Arc<Queue<()>>>;

/// The queues that are in use, by the transaction's address and the depth. The map is process-wide,
/// because another library's transaction has no field for a queue, and calls of different `Locks` can
/// share one transaction.
static QUEUES: Mutex<Queues> = Mutex::new(BTreeMap::new());

/// A call's exclusive right to use a shared transaction, which is called its turn.
pub(crate) struct TransactionTurn {
    pub(crate) transaction: usize,
    /// The number of enclosing calls that have a turn in the transaction. A call does not wait for those.
    depth: usize,
    guard: Option<OwnedMutexGuard<()>>,
}

impl TransactionTurn {
    pub(crate) async fn take(transaction: usize, depth: usize) -> Self {
        // The value exists during the wait, so that a cancelled call also removes an unused queue.
        let mut turn = Self { transaction, depth, guard: None };
        let queue = QUEUES.lock().entry((transaction, depth)).or_default().clone();
        turn.guard = Some(queue.lock_owned().await);
        turn
    }
}

impl Drop for TransactionTurn {
    fn drop(&mut self) {
        self.guard = None;
        let mut queues = QUEUES.lock();
        let key = (self.transaction, self.depth);
        if queues.get(&key).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&key);
        }
    }
}
