//! The link between a hold and its queue entry in the store, and the removal of that entry.

use std::{fmt, pin::Pin, sync::Arc};

use uuid::Uuid;

use super::{Hold, Overseer, Slot, life::Life};
use crate::error::{Error, LostReason};

/// A hold's queue entry on a server. Each store implements this trait.
pub(crate) trait Contender: Send + fmt::Debug {
    /// Starts to remove the queue entry. The removal continues in the background. The store drops
    /// `done` when the entry is gone or can no longer block other waiters.
    fn release(self: Box<Self>, done: Done);

    /// Returns the id with which another process can resume the lock. Only locks with a TTL have
    /// one.
    fn resume_id(&self) -> Option<Uuid> {
        None
    }

    /// Sets whether `release` leaves a lock with a TTL in the queue, for another process to resume.
    fn detach_on_release(&mut self, _detach: bool) {}

    /// Turns a writer into a reader at the same position in the queue.
    ///
    /// The hold's mutex is locked during this call, so all work belongs in the returned future.
    /// `release` may be called while that future is still running.
    fn downgrade(&mut self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        Box::pin(async { Err(Error::Config { reason: "only a write lock can be downgraded".to_owned() }) })
    }
}

/// A store whose queues contain the holds themselves, which saves a `Contender` allocation per
/// lock. The memory store implements it.
pub(crate) trait Register: Send + Sync {
    fn overseer(&self) -> Option<&Arc<dyn Overseer>>;
    /// Removes the hold from its queue before returning.
    fn take_out(self: Arc<Self>, hold: &Hold);
    /// Turns a writer into a reader at the same position in the queue.
    fn downgrade(self: Arc<Self>, hold: &Hold);
}

/// The two ways in which a store can keep a hold in its queue.
pub(super) enum StoreEntry {
    Contender(Box<dyn Contender>),
    Registered(Arc<dyn Register>),
}

impl StoreEntry {
    pub(super) fn overseer(&self) -> Option<&Arc<dyn Overseer>> {
        match self {
            Self::Contender(_) => None,
            Self::Registered(register) => register.overseer(),
        }
    }
}

impl Hold {
    /// Releases the lock. If a transaction is open under it, the queue entry is removed when that
    /// transaction ends. Calling this more than once is harmless.
    pub(crate) fn release(self: &Arc<Self>) {
        if self.life.update(Life::release) {
            self.notify();
        }
        let (taken, waits) = {
            let mut slot = self.slot();
            match &mut slot.work {
                Some(work) if !work.transactions.is_empty() => {
                    work.release_wanted = true;
                    (None, slot.overseer().cloned())
                }
                _ => (Some(slot.take()), None),
            }
        };
        if let Some(overseer) = waits {
            overseer.ending(self);
        }
        if let Some(taken) = taken {
            self.leave_queue(taken);
        }
        self.list_parts().iter().for_each(Self::release);
    }

    /// Releases the lock even if a transaction is still open. The fence row protects the next
    /// holder.
    pub(crate) fn force_release(self: &Arc<Self>) {
        // End the hold even during a nested COMMIT, so that no body continues without the lock.
        let reason = self.own_loss().unwrap_or(LostReason::Released);
        if self.life.update(|life| life.force_end(reason)) {
            self.notify();
        }
        let taken = self.slot().take();
        self.leave_queue(taken);
    }

    /// Returns `true` once the removal of the queue entry has started.
    pub(crate) fn has_left_queue(&self) -> bool {
        self.is_gone() || (!self.is_nested() && self.slot().entry.is_none())
    }

    /// Returns `true` once the store has confirmed that the queue entry is removed.
    pub(crate) fn is_gone(&self) -> bool {
        self.life.load().is_removed && self.list_parts().iter().all(|part| part.is_gone())
    }

    pub(super) fn leave_queue(self: &Arc<Self>, taken: Slot) {
        if let Some(overseer) = taken.overseer() {
            overseer.leave_queue(self);
        }
        match taken.entry {
            Some(StoreEntry::Contender(contender)) => contender.release(Done(Some(self.clone()))),
            Some(StoreEntry::Registered(register)) => {
                let _gone = RemovedOnDrop(self);
                register.take_out(self);
            }
            None if self.is_nested() => self.mark_gone(),
            None => {}
        }
    }

    pub(crate) fn resume_id(&self) -> Option<Uuid> {
        match &self.slot().entry {
            Some(StoreEntry::Contender(contender)) => contender.resume_id(),
            _ => None,
        }
    }

    pub(crate) fn detach_on_release(&self, detach: bool) {
        if let Some(StoreEntry::Contender(contender)) = &mut self.slot().entry {
            contender.detach_on_release(detach);
        }
    }

    /// Returns `true` if detaching failed because the lock had already disappeared from the server.
    pub(crate) fn was_not_detached(&self) -> bool {
        self.lease().is_some_and(super::Lease::has_ended)
    }

    fn mark_gone(&self) {
        self.life.update(|life| life.is_removed = true);
        self.notify();
    }
}

/// The store drops this value to report that a queue entry has been removed.
#[derive(Debug)]
pub(crate) struct Done(pub(super) Option<Arc<Hold>>);

#[cfg(feature = "zookeeper")]
impl Done {
    /// Reports that a lock which was to be detached no longer exists on the server. A lock with a
    /// TTL has its own lease, so ending that lease affects no other hold.
    pub(crate) fn not_detached(self) {
        if let Some(lease) = self.0.as_deref().and_then(Hold::lease) {
            lease.end();
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(hold) = &self.0 {
            hold.mark_gone();
        }
    }
}

/// Marks the hold as removed when dropped, even if a waker panics while the next waiter is woken.
struct RemovedOnDrop<'a>(&'a Hold);

impl Drop for RemovedOnDrop<'_> {
    fn drop(&mut self) {
        self.0.mark_gone();
    }
}
