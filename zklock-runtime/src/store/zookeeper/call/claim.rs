//! Turns a node whose turn has come into a hold for the caller.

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
    /// Identifies the grant in the fence row.
    pub(crate) attempt: Uuid,
}

impl Claim {
    /// Grants the lock that `own` stands for, if the session's lease is valid now. Otherwise
    /// returns the claim and the node.
    ///
    /// If the caller has gone, the new hold is dropped, and so released, inside this function.
    pub(crate) fn grant(self, own: OwnNode) -> Result<(), (Self, OwnNode)> {
        let session = own.session().clone();
        let node = own.node();
        let request = &self.call.request;
        let grant = Grant {
            path: request.path.clone(),
            options: request.options,
            // The czxid is positive, because the server counts up from its epoch.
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
    type Call = Call;

    fn node(&self) -> &Arc<Node> {
        self.own.node()
    }

    fn grant(self) -> Result<(), Self> {
        self.claim.grant(self.own).map_err(|(claim, own)| Self { claim, own })
    }
}
