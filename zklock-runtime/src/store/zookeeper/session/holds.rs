//! Tracks a session's nodes and the granted locks that depend on them.

use std::{sync::Arc, time::Duration};

use super::{Live, Session, watch_budget::WatchPermit};
use crate::{
    background::clock::Tick,
    error::LostReason,
    hold::{Contender, Grant, Hold, Warning},
    observe::log,
    store::zookeeper::{
        call::claim::PendingGrant,
        nodes::{names, node::Node},
    },
    token::FencingToken,
};

impl Session {
    pub(crate) fn weight_of(&self, path: &str, is_contender: bool) -> usize {
        /// The size of the length prefix that precedes each path.
        const LENGTH: usize = 4;
        LENGTH + self.length_from_root(path) + if is_contender { names::LENGTH } else { 0 }
    }

    /// Subtracts the node from the total size of the session's ephemeral nodes. Call this when the
    /// node was deleted, or will be deleted with the session.
    pub(crate) fn release_weight(&self, node: &Node) {
        self.weight.remove(self.weight_of(node.lock_path(), node.name.is_some()));
    }

    /// Registers a newly created node, and adds it to the total size of the session's ephemeral
    /// nodes.
    pub(crate) fn note(&self, node: &Arc<Node>) {
        self.weight.add(self.weight_of(node.lock_path(), node.name.is_some()));
        self.nodes.lock().live.insert(node.key(), Live { node: node.clone(), hold: None });
    }

    /// Unregisters a node that is about to be deleted.
    pub(crate) fn forget(&self, node: &Node) {
        self.nodes.lock().live.remove(&node.key());
    }

    /// Grants the lock for which `node` was created to `claim`. `handover` counts the earlier holders
    /// of the same node. This fails if the session may have expired or the node is known to be
    /// deleted. In that case `own`, the guard that deletes the node, is returned to the caller.
    pub(crate) fn grant<C: Contender + 'static>(
        &self,
        claim: &PendingGrant,
        node: Arc<Node>,
        handover: u32,
        own: C,
    ) -> Result<Arc<Hold>, C> {
        let grant = Grant {
            path: claim.call.request.path.clone(),
            options: claim.call.request.options,
            // The cast is safe because a zxid is always positive.
            token: FencingToken::new(self.id_node.ensemble, node.czxid.cast_unsigned(), node.slot, handover),
            attempt: claim.attempt,
            lease: self.lease.clone(),
        };

        let mut nodes = self.nodes.lock();
        // The code that ends this session's locks takes the same mutex. So it either sees the lock
        // that we grant here, or runs first and makes this check fail.
        if nodes.over || node.is_gone() || self.lease.verdict(Tick::now()).is_some() {
            return Err(own);
        }
        let hold = Hold::new(grant, Box::new(own));
        nodes.live.insert(node.key(), Live { node, hold: Some(Arc::downgrade(&hold)) });
        Ok(hold)
    }

    /// Makes the lock that was granted through `node` also depend on the node `other`, so that the
    /// lock is lost if either node is deleted.
    pub(crate) fn share_hold(&self, node: &Node, other: &Node) {
        let mut nodes = self.nodes.lock();
        let hold = nodes.live.get(&node.key()).and_then(|live| live.hold.clone());
        if let Some(other) = nodes.live.get_mut(&other.key()) {
            other.hold = hold;
        }
    }

    /// Records that one of our nodes was deleted. If a caller holds a lock through that node, the
    /// lock is marked as lost.
    pub(crate) fn on_node_deleted(&self, node: &Node) {
        // Mark the node as gone before looking up its lock. A concurrent grant then either fails,
        // or is found by the lookup.
        node.mark_gone();
        let hold = self.nodes.lock().live.get(&node.key()).and_then(Live::hold);
        if let Some(hold) = hold
            && hold.end(LostReason::NodeGone)
            && hold.claim_warning(Warning::Broken)
        {
            log!(warn: path = %hold.path(), paths = hold.list_length(), "another client deleted the node of a \
                held lock, so this process has lost the lock; check who broke the lock");
        }
    }

    /// Returns the nodes that have held a lock for more than a second and have no watch yet. If the
    /// session's limit for watches allows, a node comes with a permit and is marked as watched. The
    /// caller must poll the other nodes.
    pub(crate) fn unwatched(&self) -> Vec<(Arc<Node>, Option<WatchPermit>)> {
        let holds: Vec<_> = {
            let nodes = self.nodes.lock();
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
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Session {
        /// Returns the number of held nodes that are watched.
        pub(crate) fn watched(&self) -> usize {
            self.nodes
                .lock()
                .live
                .values()
                .filter(|live| live.node.is_watched() && live.hold.is_some())
                .count()
        }

        /// Returns the held nodes that are not watched.
        pub(crate) fn not_watched(&self) -> Vec<Arc<Node>> {
            let nodes = self.nodes.lock();
            let held = nodes.live.values().filter(|live| live.hold.is_some());
            held.filter(|live| !live.node.is_watched()).map(|live| live.node.clone()).collect()
        }
    }
}
