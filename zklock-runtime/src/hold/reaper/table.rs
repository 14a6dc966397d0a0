//! The holds that the reaper watches, ordered by the time of their next check.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use crate::{background::clock::Tick, hold::Hold};

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The tracked locks, keyed by the time of their next check and by their id. Each `Hold` stores
    /// that time too, so that its key can be computed for a lookup.
    pub(super) queue: BTreeMap<(Tick, u64), Entry>,
    /// The time at which the reaper's task next wakes up without being notified.
    pub(super) wake_at: Option<Tick>,
    pub(super) is_closed: bool,
}

/// A lock whose timeout the reaper enforces.
#[derive(Clone, Debug)]
pub(super) enum Entry {
    /// The lock is granted, but its caller has not received it yet. The reaper checks it at its
    /// deadline, or as soon as the lock has ended.
    Unclaimed(Weak<Hold>),
    Claimed(Phase, Arc<Hold>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The lock is in use. The reaper checks it at its deadline.
    Deadline,
    /// The lock was released, but stays taken until an outer call's transaction ends. The reaper
    /// polls it periodically.
    Kept,
    /// The lock was lost, or its COMMIT is still in flight after the deadline. The reaper checks it
    /// after the grace period.
    Grace,
    /// The reaper is aborting the lock's transaction, and releases the lock by force after a second
    /// grace period.
    Stopping,
}

impl Entry {
    pub(super) fn hold(&self) -> Option<Arc<Hold>> {
        match self {
            Self::Unclaimed(hold) => hold.upgrade(),
            Self::Claimed(_, hold) => Some(hold.clone()),
        }
    }

    pub(super) fn phase(&self) -> Phase {
        match self {
            Self::Unclaimed(_) => Phase::Deadline,
            Self::Claimed(phase, _) => *phase,
        }
    }
}

impl Table {
    pub(super) fn holds(&self) -> Vec<Arc<Hold>> {
        self.queue.values().filter_map(Entry::hold).collect()
    }

    pub(super) fn entry(&mut self, hold: &Hold) -> Option<&mut Entry> {
        self.queue.get_mut(&(hold.due()?, hold.id()))
    }

    pub(super) fn put(&mut self, hold: &Hold, entry: Entry, due: Tick) {
        self.remove(hold);
        hold.set_due(Some(due));
        self.queue.insert((due, hold.id()), entry);
    }

    pub(super) fn remove(&mut self, hold: &Hold) -> Option<Entry> {
        let due = hold.due()?;
        hold.set_due(None);
        self.queue.remove(&(due, hold.id()))
    }
}
