//! The holders and waiters of one in-memory lock.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tokio::sync::oneshot;

use crate::{background::clock::Tick, hold::Hold, kind::Kind, store::Request};

/// The state of one path. It exists only while the path has a holder or a waiter.
pub(super) struct Queue {
    pub(super) fair: bool,
    holders: Holders,
    pub(super) waiters: VecDeque<Waiter>,
}

enum Holders {
    /// An exclusive holder, stored inline so that a mutex needs no allocation.
    Sole(Holder),
    /// The readers or semaphore holders that share the lock, by id. The `Kind` is that of the
    /// newest holder.
    Shared(Kind, BTreeMap<u64, Holder>),
}

const NO_HOLDERS: Holders = Holders::Shared(Kind::Read, BTreeMap::new());

pub(super) struct Holder {
    pub(super) id: u64,
    /// The number of the holder's token. The other parts of the token are the same for all holders.
    pub(super) number: u64,
    pub(super) function: &'static str,
    pub(super) since: Tick,
}

pub(super) struct Waiter {
    pub(super) id: u64,
    pub(super) request: Arc<Request>,
    pub(super) since: Tick,
    pub(super) turn: oneshot::Sender<Arc<Hold>>,
}

impl Queue {
    pub(super) fn new(fair: bool) -> Self {
        Self { fair, holders: NO_HOLDERS, waiters: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(&self.holders, Holders::Shared(_, all) if all.is_empty()) && self.waiters.is_empty()
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &Holder> {
        let (sole, sharers) = match &self.holders {
            Holders::Sole(holder) => (Some(holder), None),
            Holders::Shared(_, all) => (None, Some(all.values())),
        };
        sole.into_iter().chain(sharers.into_iter().flatten())
    }

    /// Returns the kind of the current holders. Every exclusive holder counts as a fair mutex.
    pub(super) fn held_kind(&self) -> Kind {
        if let Holders::Shared(kind, _) = &self.holders { *kind } else { Kind::Fair }
    }

    pub(super) fn sole_holder(&self) -> Option<u64> {
        if let Holders::Sole(holder) = &self.holders { Some(holder.id) } else { None }
    }

    /// Returns whether a caller of this kind may hold the lock together with the current holders.
    pub(super) fn admits(&self, kind: Kind) -> bool {
        matches!(&self.holders, Holders::Shared(theirs, all) if kind.may_hold(all.len(), kind.shares_with(*theirs)))
    }

    /// Removes and returns the first waiter if it may hold the lock now.
    pub(super) fn pop_admitted(&mut self, permits: Option<u32>) -> Option<Waiter> {
        while self.waiters.front()?.turn.is_closed() {
            self.waiters.pop_front();
        }
        let kind = self.waiters.front()?.request.options.kind;
        if self.admits(kind.with_permits(permits)) { self.waiters.pop_front() } else { None }
    }

    /// Returns the number of permits that the current waiters or holders declare.
    pub(super) fn declared_permits(&self) -> Option<u32> {
        let waiting = self.waiters.iter().rev().map(|waiter| waiter.request.options.kind);
        let held = match &self.holders {
            Holders::Shared(kind, all) if !all.is_empty() => Some(*kind),
            _ => None,
        };
        let mut kinds = waiting.chain(held);
        kinds.find_map(|kind| if let Kind::Permit(permits) = kind { Some(permits) } else { None })
    }

    /// Adds a holder. The caller must have checked [`admits`](Self::admits).
    pub(super) fn add(&mut self, kind: Kind, holder: Holder) {
        match &mut self.holders {
            Holders::Shared(latest, all) if kind.is_shared() => {
                *latest = kind;
                all.insert(holder.id, holder);
            }
            holders => *holders = Holders::Sole(holder),
        }
    }

    pub(super) fn release(&mut self, hold: u64) {
        match &mut self.holders {
            Holders::Sole(holder) if holder.id == hold => self.holders = NO_HOLDERS,
            Holders::Sole(_) => {}
            Holders::Shared(_, all) => _ = all.remove(&hold),
        }
    }

    pub(super) fn downgrade(&mut self, hold: u64) {
        if self.sole_holder() == Some(hold)
            && let Holders::Sole(writer) = std::mem::replace(&mut self.holders, NO_HOLDERS)
        {
            self.add(Kind::Read, writer);
        }
    }

    pub(super) fn leave(&mut self, waiter: u64) {
        if let Ok(index) = self.waiters.binary_search_by_key(&waiter, |each| each.id) {
            self.waiters.remove(index);
        }
    }

    pub(super) fn describe_holder(&self, identity: &str) -> String {
        match self.holders().next() {
            Some(holder) => format!("{identity} in {}", holder.function),
            None => "others in the queue".to_owned(),
        }
    }
}
