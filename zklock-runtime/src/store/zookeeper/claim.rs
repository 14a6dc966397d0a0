use std::sync::Arc;

use uuid::Uuid;

use super::{call::Call, contender::OwnNode, line::Candidate, node::Node};
use crate::{hold::Grant, token::FencingToken};

/// What it takes to grant a lock at the moment when its turn has come, on whatever thread that is noticed.
pub(super) struct Claim {
    pub(super) call: Arc<Call>,
    /// Names the grant in the fence row.
    pub(super) attempt: Uuid,
}

impl Claim {
    /// Gives the lock that rests on `own`, if its session is valid at this very moment; else gives both back.
    ///
    /// A caller that is gone gives it back at once, from in here.
    pub(super) fn grant(self, own: OwnNode) -> Result<(), (Self, OwnNode)> {
        let session = own.session().clone();
        let node = own.node();
        let request = &self.call.request;
        let grant = Grant {
            path: request.path.clone(),
            options: request.options,
            // The czxid is positive: the server counts from its epoch and up.
            token: FencingToken::new(
                session.home.ensemble,
                node.czxid.cast_unsigned(),
                node.place,
                own.handover(),
            ),
            attempt: self.attempt,
            validity: session.validity.clone(),
        };
        match session.grant(own.node().clone(), own, grant) {
            Ok(hold) => {
                if let Some(sender) = self.call.outlet.take() {
                    request.granted(&hold);
                    let _ = sender.send(Ok(hold));
                }
                Ok(())
            }
            Err(own) => Err((self, own)),
        }
    }
}

/// What waits for the turn of its node.
pub(super) struct Claimant {
    pub(super) claim: Claim,
    pub(super) own: OwnNode,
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
