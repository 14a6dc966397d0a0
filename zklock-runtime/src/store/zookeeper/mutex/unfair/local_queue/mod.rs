//! Queues the calls of one session that want the same unfair lock.
//!
//! A [`LocalQueue`] hands the node from one call to the next in memory. [`LocalQueues`] holds the
//! queue of each path.

mod by_path;

use std::{
    collections::BTreeMap,
    mem::DropGuard,
    sync::{Arc, MutexGuard, atomic::Ordering},
};

use tokio::sync::Notify;

pub(crate) use self::by_path::LocalQueues;
use super::time_slice::{Limit, TimeSlice};
use crate::{
    background::clock::Tick,
    hold::Done,
    store::zookeeper::{
        call::{claim::PendingGrant, reply::unless_it_panics},
        mutex::signal::{Signal, WaitEnd},
        nodes::{janitor::PendingRelease, node::Node, own::OwnNode},
    },
    sync::{Mutex, wait_until},
};

/// The calls of this session that want the unfair lock on one path, in arrival order.
///
/// Only the first waiter asks the server for the node, so each process has one contender. The node
/// goes to the call that is first when the reply arrives. On release, the next waiter gets the same
/// node at once, on the releasing thread, and only the token's handover count increases. No other
/// process can have held the lock in between, because the node existed throughout. `Session::grant`
/// checks that under the mutex that also guards revocation.
///
/// A [`TimeSlice`] limits how long one process keeps the node.
pub(crate) struct LocalQueue {
    path: Arc<str>,
    queues: Arc<LocalQueues>,
    state: Mutex<State>,
    /// Notified when none of our deletes is in flight any more.
    settled: Notify,
}

#[derive(Default)]
struct State {
    /// The waiters, keyed by a number that increases in arrival order. A try-lock call gets a
    /// negative number, which puts it first. Such a call is added only after it has created the
    /// lock's node itself.
    waiting: BTreeMap<i64, Waiter>,
    /// Our lock node while no call holds it. It must next be granted or deleted. Dropping the
    /// `Done` value tells the previous holder that its release has finished.
    node: Option<(OwnNode, Option<Done>)>,
    /// The node that one of our calls holds.
    held: Option<Arc<Node>>,
    /// A create request for the first waiter is in flight. It continues even if that waiter
    /// withdraws.
    is_asking: bool,
    /// The number of our deletes in flight.
    going: usize,
    slice: TimeSlice,
    /// A thread is running `advance`, the loop that grants the lock. Other threads only store a
    /// free node in `node`, and that loop then handles it.
    is_advancing: bool,
    /// Set if a release was left to that loop, so that `Locks::flush` waits for the release.
    deferred: Option<PendingRelease>,
}

pub(crate) struct Waiter {
    /// The waiter's key in `State::waiting`.
    ticket: i64,
    claim: PendingGrant,
    signal: Arc<Signal>,
}

impl LocalQueue {
    /// Adds a waiter at the end of the queue.
    pub(crate) fn enter(self: &Arc<Self>, claim: PendingGrant) -> LocalHandle {
        let handle = self.handle(self.queues.next_ticket.fetch_add(1, Ordering::Relaxed));
        self.state.lock().enter(handle.waiter(claim));
        handle
    }

    /// Returns a handle for a try-lock call, which does not wait in the queue. If the call manages
    /// to create the lock's node, it is inserted at the front of the queue so that it gets the
    /// lock.
    pub(crate) fn bypass(self: &Arc<Self>) -> LocalHandle {
        self.handle(-self.queues.next_ticket.fetch_add(1, Ordering::Relaxed))
    }

    fn handle(self: &Arc<Self>, ticket: i64) -> LocalHandle {
        LocalHandle { queue: self.clone(), ticket, signal: Arc::default() }
    }

    /// Accepts a newly created node and grants it to `first`, or to the first waiter if `first` is
    /// `None`.
    pub(crate) fn receive(self: &Arc<Self>, own: OwnNode, first: Option<Waiter>) {
        let session = own.session.clone();
        let (left, held) = {
            let mut state = self.state.lock();
            if let Some(waiter) = first {
                state.enter(waiter);
            }

            let left = state.node.replace((own, None));
            let held = state.held.take();
            // The server let us create a new node at this path, so the node that one of our calls
            // holds must have been deleted. Mark the old node as gone under the mutex, before its
            // holder can pass it to another waiter.
            if let Some(held) = &held {
                held.mark_gone();
            }
            (left, held)
        };

        // A path has only one node, so another client must have deleted any node that we thought we
        // had.
        let replaced = left.as_ref().map(|(left, _)| left.node()).into_iter().chain(&held);
        replaced.for_each(|node| session.on_node_deleted(node));
        drop(left);

        self.advance();
    }

    /// Called when a holder releases the lock. Passes the lock's node, `own`, to the next waiter of
    /// this process, or deletes it.
    pub(crate) fn leave(self: &Arc<Self>, own: OwnNode, done: Option<Done>) {
        {
            let mut state = self.state.lock();
            if state.held.as_ref().is_some_and(|held| Arc::ptr_eq(held, own.node())) {
                state.held = None;
                if state.is_advancing {
                    state.deferred.get_or_insert_with(|| PendingRelease::new(&own.session));
                }
                state.node = Some((own, done));
            } else {
                // A newer node has replaced this one, so it must not be handed over.
                drop(state);
                own.give_up(None, done);
                return;
            }
        }
        self.advance();
    }

    /// Grants the free node to the first waiter, or deletes the node. A cancelled waiter releases
    /// the lock from inside `grant`, which calls this method again. That inner call returns at once
    /// and this loop continues, so many cancelled waiters cannot overflow the stack.
    fn advance(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.is_advancing {
            return;
        }
        state.is_advancing = true;

        while let Some((own, mut done)) = state.node.take() {
            let Some(Waiter { ticket, claim, signal }) = state.next(&own, self.queues.limit) else {
                state = self.delete_node(state, own, done);
                continue;
            };

            state.held = Some(own.node().clone());
            state.slice.count(Tick::now());
            drop(state);

            let granted = unless_it_panics(|| claim.grant(own));
            if granted.is_ok() {
                // The previous holder's release is complete, because the node now belongs to the next
                // holder.
                drop(done.take());
                signal.end_wait(WaitEnd::Granted);
            }

            state = self.state.lock();
            if let Err((claim, own)) = granted {
                // The grant failed because the session's lease is not valid or the node is gone. Put
                // the waiter back at its old position, so that it is first when we have a new node.
                state.held = None;
                state.enter(Waiter { ticket, claim, signal });
                state = self.delete_node(state, own, done);
            }
        }

        state.is_advancing = false;
        state.wake_first();

        // The value may own the last reference to the session, so drop it with the mutex released.
        let deferred = state.deferred.take();
        drop(state);
        drop(deferred);
    }

    /// Starts to delete the lock's node. The queue's mutex is unlocked during that step, and the
    /// new guard is returned.
    fn delete_node<'a>(
        self: &'a Arc<Self>,
        mut state: MutexGuard<'a, State>,
        own: OwnNode,
        done: Option<Done>,
    ) -> MutexGuard<'a, State> {
        state.going += 1;
        drop(state);
        own.give_up(Some(Going(self.clone())), done);
        self.state.lock()
    }

    /// Returns whether one of our deletes is in flight.
    pub(crate) fn is_going(&self) -> bool {
        self.state.lock().going > 0
    }

    /// Waits until none of our deletes is in flight. Cancel-safe.
    pub(crate) async fn settled(&self) {
        wait_until(&self.settled, || self.state.lock().going == 0).await;
    }

    /// Restarts the count of how long this process has kept the lock, because other processes have
    /// had a chance to take it.
    pub(crate) fn reset_slice(&self) {
        let mut state = self.state.lock();
        if state.held.is_none() && state.node.is_none() {
            state.slice = TimeSlice::default();
        }
    }

    /// Marks a create request for the first waiter as in flight, until the returned guard is
    /// dropped.
    pub(crate) fn ask(self: &Arc<Self>) -> impl Drop + use<> {
        self.state.lock().is_asking = true;
        DropGuard::new(self.clone(), |queue| {
            let mut state = queue.state.lock();
            state.is_asking = false;
            state.wake_first();
        })
    }
}

impl State {
    /// Inserts a waiter, unless it has withdrawn in the meantime.
    fn enter(&mut self, waiter: Waiter) {
        if waiter.signal.outcome() != Some(WaitEnd::Cancelled) {
            self.waiting.insert(waiter.ticket, waiter);
        }
    }

    /// Removes and returns the waiter that gets the node. Returns `None` if the node should be
    /// deleted instead.
    fn next(&mut self, own: &OwnNode, limit: Limit) -> Option<Waiter> {
        if own.node().is_gone() {
            return None;
        }
        // Delete the node if this process has kept the lock for too long, so that other processes
        // get a chance. A new node is exempt, and is always granted at least once.
        if own.handover() > 0 && self.slice.is_used_up(limit, Tick::now()) {
            return None;
        }
        let first = self.waiting.pop_first().map(|(_, waiter)| waiter);
        if self.waiting.is_empty() {
            // Replace the empty map to free its memory. A `BTreeMap` keeps space for eleven
            // entries, which would be most of the memory that a held lock uses.
            self.waiting = BTreeMap::new();
        }
        first
    }

    /// Returns whether the first waiter should send a create request.
    fn is_open(&self) -> bool {
        self.held.is_none() && self.node.is_none() && !self.is_asking
    }

    /// Returns whether the first waiter is only waiting for the reply to a create request.
    fn is_asked_for_first(&self) -> bool {
        self.held.is_none() && self.node.is_none() && self.is_asking
    }

    fn wake_first(&self) {
        if self.is_open()
            && let Some((_, waiter)) = self.waiting.first_key_value()
        {
            waiter.signal.changed.notify_one();
        }
    }
}

/// A guard for a delete request that is in flight.
pub(crate) struct Going(Arc<LocalQueue>);

impl Drop for Going {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.going -= 1;
        if state.going == 0 {
            self.0.settled.notify_waiters();
        }
    }
}

/// A waiter's handle in the local queue. Dropping it withdraws the waiter, unless the lock was
/// granted.
pub(crate) struct LocalHandle {
    queue: Arc<LocalQueue>,
    ticket: i64,
    signal: Arc<Signal>,
}

/// The status of a waiter in the local queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Granted,
    /// The waiter is behind other calls of this process.
    Waits,
    /// The waiter is first, and a create request is in flight for it.
    HasAsked,
    /// The waiter should send a create request. If `gives_way` is set, it must let other processes
    /// go first.
    Asks {
        gives_way: bool,
    },
}

impl LocalHandle {
    /// Returns the waiter's status. `passes_by` is `true` for a call with no wait time, which sends
    /// its own create request instead of joining the queue.
    pub(crate) fn status(&self, passes_by: bool) -> Status {
        if self.signal.outcome() == Some(WaitEnd::Granted) {
            return Status::Granted;
        }
        let state = self.queue.state.lock();
        let is_first = state.waiting.first_key_value().is_some_and(|(first, _)| *first == self.ticket);
        if passes_by || (is_first && state.is_open()) {
            let gives_way = state.is_open() && state.slice.is_used_up(self.queue.queues.limit, Tick::now());
            Status::Asks { gives_way }
        } else if is_first && state.is_asked_for_first() {
            Status::HasAsked
        } else {
            Status::Waits
        }
    }

    /// Waits until the status may have changed. Cancel-safe.
    pub(crate) async fn changed(&self) {
        self.signal.changed.notified().await;
    }

    pub(crate) fn waiter(&self, claim: PendingGrant) -> Waiter {
        Waiter { ticket: self.ticket, claim, signal: self.signal.clone() }
    }
}

impl Drop for LocalHandle {
    fn drop(&mut self) {
        if self.signal.outcome() == Some(WaitEnd::Granted) {
            return;
        }
        let withdrawn = {
            let mut state = self.queue.state.lock();
            self.signal.end_wait(WaitEnd::Cancelled);
            let withdrawn = state.waiting.remove(&self.ticket);
            if withdrawn.is_some() {
                state.wake_first();
            }
            withdrawn
        };
        drop(withdrawn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LocalQueue {
        /// Returns the number of waiters.
        pub(crate) fn waiting(&self) -> usize {
            self.state.lock().waiting.len()
        }
    }
}
