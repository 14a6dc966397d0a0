//! Tracks a session's nodes and the holds that depend on them.

use std::{sync::Arc, time::Duration};

use tracing::warn;

use super::{Live, Session, watch_budget::WatchPermit};
use crate::{
    background::clock::Tick,
    error::LostReason,
    hold::{Contender, Grant, Hold},
    observe::tell,
    store::zookeeper::nodes::{names, node::Node},
};

impl Session {
    pub(crate) fn weight_of(&self, path: &str, is_contender: bool) -> usize {
        /// The size of the length prefix that precedes each path.
        const LENGTH: usize = 4;
        LENGTH + self.length_from_root(path) + if is_contender { names::LENGTH } else { 0 }
    }

    /// Stops counting the node's weight, because the node was deleted or will go with the session.
    pub(crate) fn release_weight(&self, node: &Node) {
        self.weight.remove(self.weight_of(node.lock_path(), node.name().is_some()));
    }

    /// Registers a newly created node and counts its weight.
    pub(crate) fn note(&self, node: &Arc<Node>) {
        self.weight.add(self.weight_of(node.lock_path(), node.name().is_some()));
        self.nodes().live.insert(node.key(), Live { node: node.clone(), hold: None });
    }

    /// Unregisters a node that is about to be deleted.
    pub(crate) fn forget(&self, node: &Node) {
        self.nodes().live.remove(&node.key());
    }

    /// Grants the lock that `node` stands for, if the lease is valid now and the node is not known
    /// to be deleted. Otherwise returns `own`, the node's owner.
    pub(crate) fn grant<C: Contender + 'static>(
        &self,
        node: Arc<Node>,
        own: C,
        grant: Grant,
    ) -> Result<Arc<Hold>, C> {
        let mut nodes = self.nodes();
        // Revocation takes the same mutex, so it cannot miss a hold that is granted here.
        if nodes.over || node.is_gone() || self.lease.verdict(Tick::now()).is_some() {
            return Err(own);
        }
        let hold = Hold::new(grant, Box::new(own));
        nodes.live.insert(node.key(), Live { node, hold: Some(Arc::downgrade(&hold)) });
        Ok(hold)
    }

    /// Makes the hold on `node` also end when `other` is deleted.
    pub(crate) fn share_hold(&self, node: &Node, other: &Node) {
        let mut nodes = self.nodes();
        let hold = nodes.live.get(&node.key()).and_then(|live| live.hold.clone());
        if let Some(other) = nodes.live.get_mut(&other.key()) {
            other.hold = hold;
        }
    }

    /// Records that one of our nodes was deleted, and ends the hold that depends on it.
    pub(crate) fn on_node_deleted(&self, node: &Node) {
        // Mark the node first, so that a grant which comes after the lookup below fails.
        node.mark_gone();
        let hold = self.nodes().live.get(&node.key()).and_then(Live::hold);
        if let Some(hold) = hold.filter(|hold| hold.end(LostReason::NodeGone)) {
            tell(
                || warn!(target: "zklock", path = %hold.path(), "another client deleted the node of a held lock"),
            );
        }
    }

    /// Returns the unwatched nodes of locks that have been held for more than a second. Each comes
    /// with a watch permit if the budget allows, and is then marked as watched.
    pub(crate) fn unwatched(&self) -> Vec<(Arc<Node>, Option<WatchPermit>)> {
        let holds: Vec<_> = {
            let nodes = self.nodes();
            let unwatched = nodes.live.values().filter(|live| !live.node.is_watched());
            unwatched.filter_map(|live| Some((live.node.clone(), live.hold()?))).collect()
        };
        let mut found = Vec::new();
        for (node, hold) in holds {
            if hold.held_for() > Duration::from_secs(1) {
                let watch_budget = self.watch_budget.own.try_take(self.length_from_root(&node.path()));
                node.set_watched(watch_budget.is_some());
                found.push((node, watch_budget));
            }
        }
        found
    }

    /// Returns the number of held nodes that are watched.
    #[cfg(test)]
    pub(crate) fn watched(&self) -> usize {
        self.nodes().live.values().filter(|live| live.node.is_watched() && live.hold.is_some()).count()
    }

    /// Returns the held nodes that are not watched.
    #[cfg(test)]
    pub(crate) fn not_watched(&self) -> Vec<Arc<Node>> {
        let nodes = self.nodes();
        let held = nodes.live.values().filter(|live| live.hold.is_some());
        held.filter(|live| !live.node.is_watched()).map(|live| live.node.clone()).collect()
    }
}
