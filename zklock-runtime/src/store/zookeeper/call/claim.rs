//! Grants the lock to a caller whose node has reached the front of the queue.

use std::sync::Arc;

use uuid::Uuid;

use super::Call;
use crate::{
    hold::Grant,
    store::zookeeper::{
        mutex::fair::queue::Candidate,
        nodes::{node::Node, own::OwnNode},
    },
    token::FencingToken,
};

/// Everything that is needed to grant a lock to a call, on whichever thread notices that its turn
/// has come.
pub(crate) struct Claim {
    pub(crate) call: Arc<Call>,
    /// A unique id for this grant. Transactions store it in the database next to the fencing token.
    pub(crate) attempt: Uuid,
}

impl Claim {
    /// Grants the lock to the caller, using its node `own`. If the session's lease is not valid
    /// now, or the node was deleted, the arguments are returned instead.
    ///
    /// If the caller was cancelled, the lock is granted and then released again before this
    /// function returns.
    pub(crate) fn grant(self, own: OwnNode) -> Result<(), (Self, OwnNode)> {
        let session = own.session.clone();
        let node = own.node();
        let request = &self.call.request;
        let grant = Grant {
            path: request.path.clone(),
            options: request.options,
            // The cast is safe because a zxid is always positive.
            token: FencingToken::new(
                session.id_node.ensemble,
                node.czxid.cast_unsigned(),
                node.slot,
                own.handover(),
            ),
            attempt: self.attempt,
            lease: session.lease.clone(),
        };

        match session.grant(own.node().clone(), own, grant) {
            Ok(hold) => {
                if let Some(sender) = self.call.reply.take() {
                    request.granted(&hold);
                    let _ = sender.send(Ok(hold));
                }
                Ok(())
            }
            Err(own) => Err((self, own)),
        }
    }
}

/// A call together with its node, waiting in a fair queue.
pub(crate) struct Claimant {
    pub(crate) claim: Claim,
    pub(crate) own: OwnNode,
}

impl Candidate for Claimant {
    fn node(&self) -> &Arc<Node> {
        self.own.node()
    }

    fn grant(self) -> Result<(), Self> {
        self.claim.grant(self.own).map_err(|(claim, own)| Self { claim, own })
    }
}
