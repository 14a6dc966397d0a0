//! Turns a lease into a hold, and renews it until the hold ends.

use std::sync::{Arc, Weak};

use tokio::{
    sync::oneshot,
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
    token::{Ensemble, FencingToken},
};

/// Marks the nodes as held and grants the lock. `None` if they were lost before that. Cancel-safe.
pub(super) async fn grant(mut ttl_lock: TtlLock, ensemble: Ensemble) -> Result<Option<Arc<Hold>>, Error> {
    let nodes = &mut ttl_lock.nodes;
    let until = loop {
        let sent = Tick::now();
        if !nodes.renew(State::Held).await? {
            return Ok(None);
        }
        // After a slow answer too little time would be left for the next renewal.
        if sent.elapsed() < nodes.periods.guard / 2 {
            break sent + nodes.periods.guard;
        }
    };
    let validity = Lease::until(until, nodes.home.config.address.chroot());
    let grant = Grant {
        path: nodes.pair.path.clone(),
        options: nodes.options,
        token: FencingToken::new(ensemble, nodes.pair.czxid.cast_unsigned(), 0, nodes.record.resumed),
        attempt: crate::store::attempt::attempt(),
        validity: validity.clone(),
    };
    let (end, ended) = oneshot::channel();
    let hold =
        Hold::new(grant, Box::new(Holder { uuid: nodes.pair.uuid, detach: ttl_lock.ending.detach, end }));
    let tasks = nodes.home.tasks.clone();
    tasks.spawn(keep(ttl_lock, validity, Arc::downgrade(&hold), ended));
    Ok(Some(hold))
}

/// Renewing ends here before the lease is dropped, so no renewal is sent after the release.
async fn keep(
    mut ttl_lock: TtlLock,
    validity: Arc<Lease>,
    hold: Weak<Hold>,
    mut ended: oneshot::Receiver<Ending>,
) {
    let ending = tokio::select! {
        biased;
        ending = &mut ended => ending,
        reason = renew(&mut ttl_lock.nodes, &validity) => {
            if let Some(hold) = hold.upgrade() {
                hold.end(reason);
            }
            ended.await
        }
    };
    ttl_lock.ending = ending.unwrap_or_default();
}

/// Resolves when the lock is lost.
async fn renew(nodes: &mut Nodes, validity: &Lease) -> LostReason {
    loop {
        sleep(nodes.periods.renew.min(validity.valid_until().remaining())).await;
        let sent = Tick::now();
        if let Some(reason) = validity.verdict(sent) {
            return reason;
        }
        let renewed = timeout(validity.valid_until().remaining(), nodes.renew(State::Held)).await;
        // A guard that has said "not held" must not hold again.
        if let Some(reason) = validity.verdict(Tick::now()) {
            return reason;
        }
        match renewed {
            Ok(Ok(true)) => validity.confirm(sent + nodes.periods.guard),
            Ok(Ok(false)) => return LostReason::NodeGone,
            // Tried again for as long as the guard is valid.
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

#[derive(Debug)]
struct Holder {
    uuid: Uuid,
    detach: bool,
    end: oneshot::Sender<Ending>,
}

impl Contender for Holder {
    fn release(self: Box<Self>, done: Done) {
        let _ = self.end.send(Ending { detach: self.detach, done: Some(done) });
    }

    fn resume_id(&self) -> Option<Uuid> {
        Some(self.uuid)
    }

    fn detach_on_release(&mut self, detach: bool) {
        self.detach = detach;
    }
}
