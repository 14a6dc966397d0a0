use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tokio::sync::oneshot;

use crate::{backend::Request, clock::Tick, hold::Hold, kind::Kind};

/// One path. It exists while somebody holds or waits.
pub(super) struct Queue {
    pub(super) fair: bool,
    /// Apart from the sharers, so that a mutex allocates nothing here.
    sole: Option<Holder>,
    sharers: BTreeMap<u64, Holder>,
    pub(super) waiters: VecDeque<Waiter>,
}

pub(super) struct Holder {
    pub(super) id: u64,
    pub(super) kind: Kind,
    /// Of its token, which all else is the same for.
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
        Self { fair, sole: None, sharers: BTreeMap::new(), waiters: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sole.is_none() && self.sharers.is_empty() && self.waiters.is_empty()
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.sole.iter().chain(self.sharers.values())
    }

    pub(super) fn sole_holder(&self) -> Option<u64> {
        self.sole.as_ref().map(|holder| holder.id)
    }

    /// Whether `kind` may hold beside those who do.
    pub(super) fn admits(&self, kind: Kind) -> bool {
        let all_share = self.holders().next().is_none_or(|holder| kind.shares_with(holder.kind));
        kind.may_hold(usize::from(self.sole.is_some()) + self.sharers.len(), all_share)
    }

    /// Takes the first waiter out, if it is its turn.
    pub(super) fn pop_admitted(&mut self, permits: Option<u32>) -> Option<Waiter> {
        while self.waiters.front()?.turn.is_closed() {
            self.waiters.pop_front();
        }
        let kind = self.waiters.front()?.request.options.kind;
        if self.admits(kind.with_permits(permits)) { self.waiters.pop_front() } else { None }
    }

    /// The number of permits that those in the queue declare.
    pub(super) fn declared_permits(&self) -> Option<u32> {
        let waiting = self.waiters.iter().rev().map(|waiter| waiter.request.options.kind);
        let mut kinds = waiting.chain(self.holders().next().map(|holder| holder.kind));
        kinds.find_map(|kind| if let Kind::Permit(permits) = kind { Some(permits) } else { None })
    }

    pub(super) fn add(&mut self, holder: Holder) {
        if holder.kind.is_shared() {
            self.sharers.insert(holder.id, holder);
        } else {
            self.sole = Some(holder);
        }
    }

    pub(super) fn release(&mut self, hold: u64) {
        if self.sole.take_if(|holder| holder.id == hold).is_none() {
            self.sharers.remove(&hold);
        }
    }

    pub(super) fn downgrade(&mut self, hold: u64) {
        if let Some(writer) = self.sole.take_if(|holder| holder.id == hold) {
            self.add(Holder { kind: Kind::Read, ..writer });
        }
    }

    pub(super) fn leave(&mut self, waiter: u64) {
        if let Ok(place) = self.waiters.binary_search_by_key(&waiter, |each| each.id) {
            self.waiters.remove(place);
        }
    }

    pub(super) fn describe_holder(&self, identity: &str) -> String {
        match self.holders().next() {
            Some(holder) => format!("{identity} in {}", holder.function),
            None => "others in the queue".to_owned(),
        }
    }
}
