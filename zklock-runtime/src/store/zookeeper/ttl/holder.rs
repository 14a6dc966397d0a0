//! Grants a lock with a TTL, and renews it until it is released or lost.

use std::sync::{Arc, Weak};

use tokio::{
    sync::{oneshot, watch},
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::{
    record::State,
    ttl_lock::{Ending, Nodes, TtlLock},
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    hold::{Contender, Done, Grant, Hold, Lease},
    store::zookeeper::session::ensemble::IdNode,
    token::FencingToken,
};

/// Marks the nodes as held and grants the lock. Returns `None` if the nodes were lost first.
/// Cancel-safe.
pub(super) async fn grant(mut ttl_lock: TtlLock, id_node: &IdNode) -> Result<Option<Arc<Hold>>, Error> {
    let nodes = &mut ttl_lock.nodes;
    let until = loop {
        let sent = Tick::now();
        if !nodes.renew(State::Held).await? {
            return Ok(None);
        }

        // Accept the renewal only if its reply was fast. After a slow reply, too little of the
        // lease would be left for the next renewal, so renew again first.
        if sent.elapsed() < nodes.periods.guard / 2 {
            break sent + nodes.periods.guard;
        }
    };

    let lease = Lease::with_alias(until, nodes.common.config.address.chroot(), id_node.alias);
    let grant = Grant {
        path: nodes.pair.path.clone(),
        options: nodes.options,
        token: FencingToken::new(id_node.ensemble, nodes.pair.czxid.cast_unsigned(), 0, nodes.record.resumed),
        attempt: crate::store::attempt::attempt(),
        lease: lease.clone(),
    };

    let (end, ended) = oneshot::channel();
    let deletes = nodes.common.recipe.deletes.clone();
    let hold = Hold::new(
        grant,
        Box::new(Holder { uuid: nodes.pair.uuid, detach: ttl_lock.ending.detach, end, deletes }),
    );

    let tasks = nodes.common.tasks.clone();
    tasks.spawn(keep(ttl_lock, lease, Arc::downgrade(&hold), ended));
    Ok(Some(hold))
}

/// Renews the lock until it is released. Dropping `ttl_lock` at the end performs the release on the
/// server, so no renewal can come after it.
async fn keep(
    mut ttl_lock: TtlLock,
    lease: Arc<Lease>,
    hold: Weak<Hold>,
    mut ended: oneshot::Receiver<Ending>,
) {
    let ending = tokio::select! {
        biased;
        ending = &mut ended => ending,
        reason = renew(&mut ttl_lock.nodes, &lease) => {
            if let Some(hold) = hold.upgrade() {
                hold.end(reason);
            }
            ended.await
        }
    };
    ttl_lock.ending = ending.unwrap_or_default();
}

/// Renews the lock periodically. Returns only when the lock is lost.
async fn renew(nodes: &mut Nodes, lease: &Lease) -> LostReason {
    loop {
        sleep(nodes.periods.renew.min(lease.valid_until().remaining())).await;

        let sent = Tick::now();
        if let Some(reason) = lease.verdict(sent) {
            return reason;
        }

        let renewed = timeout(lease.valid_until().remaining(), nodes.renew(State::Held)).await;
        // Do not extend an expired lease. A guard that has reported the lock as lost must never
        // report it as held again.
        if let Some(reason) = lease.verdict(Tick::now()) {
            return reason;
        }

        match renewed {
            Ok(Ok(true)) => lease.confirm(sent + nodes.periods.guard),
            Ok(Ok(false)) => return LostReason::NodeGone,
            // Keep retrying for as long as the lease is valid.
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

struct Holder {
    uuid: Uuid,
    detach: bool,
    end: oneshot::Sender<Ending>,
    deletes: watch::Sender<()>,
}

impl Contender for Holder {
    fn release(self: Box<Self>, done: Done) {
        let _ = self.end.send(Ending {
            detach: self.detach,
            done: Some(done),
            pending: Some(self.deletes.subscribe()),
        });
    }

    fn resume_id(&self) -> Option<Uuid> {
        Some(self.uuid)
    }

    fn detach_on_release(&mut self, detach: bool) {
        self.detach = detach;
    }
}
