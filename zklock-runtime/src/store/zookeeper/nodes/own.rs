//! Ties a node's lifetime to a Rust value.

use std::sync::Arc;

use super::{
    janitor::{self, Removal},
    node::Node,
};
use crate::{
    hold::{Contender, Done},
    store::zookeeper::{
        call::claim::Claimant,
        mutex::{
            fair::{directories::Presence, queue::FairQueue},
            unfair::local_queue::{Going, LocalQueue},
        },
        session::Session,
    },
};

/// Owns a node that we created for a waiter or a holder. Dropping this value, on any thread, makes
/// the janitor delete the node.
pub(crate) struct OwnNode {
    pub(crate) session: Arc<Session>,
    node: Arc<Node>,
    /// The queue that the node belongs to. `None` once its deletion has started.
    membership: Option<Membership>,
}

/// The kind of lock that a node stands for, and the queue that it belongs to.
pub(crate) enum Membership {
    Fair {
        presence: Presence,
        queue: Arc<FairQueue<Claimant>>,
        sequence: i32,
    },
    Unfair {
        /// The waiters of this session that may take over the node. `None` if the node must not be
        /// handed over.
        queue: Option<Arc<LocalQueue>>,
        /// How many calls of this process have held the lock through this node before. The count is
        /// part of the fencing token.
        handover: u32,
    },
}

impl Membership {
    /// Returns the membership of a new unfair lock node that has had no holder yet.
    pub(crate) fn unfair(queue: Arc<LocalQueue>) -> Self {
        Self::Unfair { queue: Some(queue), handover: 0 }
    }

    /// Returns the value for a node that belongs to no queue and only needs to be deleted.
    pub(crate) fn unqueued() -> Self {
        Self::Unfair { queue: None, handover: 0 }
    }
}

impl OwnNode {
    pub(crate) fn new(session: Arc<Session>, node: Arc<Node>, membership: Membership) -> Self {
        session.note(&node);
        Self { session, node, membership: Some(membership) }
    }

    pub(crate) fn handover(&self) -> u32 {
        match self.membership {
            Some(Membership::Unfair { handover, .. }) => handover,
            Some(Membership::Fair { .. }) | None => 0,
        }
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    fn take_away(&mut self, done: Option<Done>) {
        let Some(membership) = self.membership.take() else { return };
        let removal = match membership {
            Membership::Fair { presence, queue, sequence } => {
                // Leave the in-memory queue before deleting the node. If the next waiter is in this
                // session, it then gets the lock without waiting for the delete.
                queue.leave(sequence, !self.node.is_gone());

                let made_in = queue.made_in;
                let is_last = made_in.is_some_and(|czxid| queue.is_ours() && presence.leave_last(czxid));
                let directory = is_last.then(|| presence.path.clone());
                let is_awaited = queue.may_be_awaited();
                Removal::Fair { directory, made_in, is_awaited }
            }
            Membership::Unfair { queue: None, .. } => Removal::Unfair { going: None },
            Membership::Unfair { queue: Some(queue), handover } => {
                let membership = Membership::Unfair { queue: Some(queue.clone()), handover: handover + 1 };
                let next = Self {
                    session: self.session.clone(),
                    node: self.node.clone(),
                    membership: Some(membership),
                };
                queue.leave(next, done);
                return;
            }
        };

        self.delete(removal, done);
    }

    /// Deletes an unfair lock node instead of handing it over.
    pub(crate) fn give_up(mut self, going: Option<Going>, done: Option<Done>) {
        self.membership = None;
        self.delete(Removal::Unfair { going }, done);
    }

    fn delete(&self, removal: Removal, done: Option<Done>) {
        self.session.forget(&self.node);
        janitor::take_away(&self.session, self.node.clone(), removal, done);
    }
}

impl Contender for OwnNode {
    fn release(mut self: Box<Self>, done: Done) {
        self.take_away(Some(done));
    }
}

impl Drop for OwnNode {
    fn drop(&mut self) {
        self.take_away(None);
    }
}
