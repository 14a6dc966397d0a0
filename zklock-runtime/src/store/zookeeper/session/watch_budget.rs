//! Limits a session's watches.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{AcquireError, Mutex, OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use crate::boxed::BoxFuture;

/// Limits the total size of one session's watches.
///
/// Every watch takes memory, and must be set again after a reconnect. The budget bounds both costs.
/// A waiter without budget queues for it in FIFO order and polls in the meantime. Held
/// locks without a watch are polled in turn.
#[derive(Debug)]
pub(crate) struct WatchBudget {
    /// The quota for watching other sessions' nodes.
    pub(crate) others: Quota,
    /// The quota for watching our own nodes.
    pub(crate) own: Quota,
}

/// A share of the session's size limit for watches, reserved for one kind of watch.
#[derive(Debug)]
pub(crate) struct Quota {
    bytes: Arc<Semaphore>,
    size: usize,
    /// The minimum number of bytes charged for a watch.
    least: usize,
    /// Held by the waiter that polls next, so that waiters poll one at a time.
    pace: Mutex<()>,
}

/// The right to set one watch, within the session's size limit for watches. Keep it as long as the
/// watch exists.
pub(crate) type WatchPermit = OwnedSemaphorePermit;

/// A queued request for the right to set a watch, made when the session has too many watches.
pub(crate) struct Waiting<'a> {
    quota: &'a Quota,
    bytes: BoxFuture<'static, Result<WatchPermit, AcquireError>>,
}

impl Waiting<'_> {
    /// Waits for a permit, or returns `None` when it is this waiter's turn to poll the node
    /// instead. The request stays queued, so call this again after polling. Cancel-safe.
    pub(crate) async fn permit_or_poll(&mut self) -> Option<WatchPermit> {
        let turn = async {
            let _turn = self.quota.pace.lock().await;
            sleep(Quota::PACE).await;
        };
        tokio::select! {
            biased;
            // This cannot fail, because the semaphore is never closed.
            Ok(permit) = &mut self.bytes => Some(permit),
            () = turn => None,
        }
    }
}

impl Default for WatchBudget {
    fn default() -> Self {
        // Each watch on one of our own nodes counts as at least 100 bytes, which limits the number
        // of such watches. Every long-held lock wants one, and each takes about 700 bytes of
        // memory.
        Self { others: Quota::new(72 * 1024, 0), own: Quota::new(40 * 1024, 100) }
    }
}

impl Quota {
    /// The interval between polls, shared by all waiters for this quota.
    const PACE: Duration = Duration::from_millis(5);

    fn new(size: usize, least: usize) -> Self {
        Self { bytes: Arc::new(Semaphore::new(size)), size, least, pace: Mutex::new(()) }
    }

    /// Takes a permit to watch an absolute path of `length` bytes, if the quota allows it now.
    pub(crate) fn try_take(&self, length: usize) -> Option<WatchPermit> {
        self.bytes.clone().try_acquire_many_owned(self.bytes(length)).ok()
    }

    /// Queues for a permit to watch an absolute path of `length` bytes.
    pub(crate) fn wait(&self, length: usize) -> Waiting<'_> {
        Waiting { quota: self, bytes: Box::pin(self.bytes.clone().acquire_many_owned(self.bytes(length))) }
    }

    /// Returns the cost of a watch. It is capped at the size of the quota, so that even a very long
    /// path can be watched.
    fn bytes(&self, length: usize) -> u32 {
        u32::try_from(length.max(self.least).min(self.size)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_waiter_polls_until_the_watch_budget_has_room() {
        let quota = Quota::new(100, 40);
        let first = quota.try_take(60).unwrap();
        assert!(quota.try_take(60).is_none());
        let mut second = quota.wait(60);
        assert!(second.permit_or_poll().await.is_none());
        assert!(second.permit_or_poll().await.is_none());
        let mut last = quota.wait(1_000);
        drop(first);
        let second = second.permit_or_poll().await.unwrap();
        assert!(last.permit_or_poll().await.is_none(), "there is less than it wants");
        drop(second);
        drop(last.permit_or_poll().await.unwrap());
        let short = [1, 1].map(|length| quota.try_take(length).unwrap());
        assert!(quota.try_take(1).is_none(), "each takes the least there is");
        drop(short);
        assert!(quota.try_take(100).is_some());
    }
}
