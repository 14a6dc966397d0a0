//! Locks whose nodes outlive the session and the process. Such a lock expires when it has not been
//! renewed for its TTL.
//!
//! Contenders queue with the [`shared`](super::shared) recipe. The marker node stores a [`record`]
//! of the owner and its state. [`ttl_lock`] owns the nodes, [`holder`] renews them, and [`resume`]
//! takes over a detached or abandoned lock. A guard's lease ends before any other process may take
//! over, which keeps G1 (one holder) and G7 (loss).

mod holder;
pub(super) mod record;
pub(super) mod resume;
mod ttl_lock;

use std::sync::Arc;

use self::{
    record::{Periods, Record},
    ttl_lock::{Ending, Nodes, TtlLock},
};
use super::{
    call::{Call, attempt::Attempt},
    errors::AttemptError,
    session::{Session, heartbeats::without_slack},
    shared::{pair::Pair, turn},
};
use crate::{background::clock::Tick, boxed::outlined, hold::Hold};

/// Joins the queue and waits for the lock. Returns `None` if our nodes were lost before their turn.
/// Cancel-safe.
pub(crate) async fn contend(attempt: &Attempt<'_>, millis: u32) -> Result<Option<Arc<Hold>>, AttemptError> {
    let session = attempt.session;
    let create = create(session.clone(), attempt.call.clone(), Periods::of(millis));
    let mut ttl_lock = session.tasks.run_to_completion(create).await??;
    let pair = ttl_lock.nodes.pair.clone();
    let is_first = tokio::select! {
        is_first = outlined(turn::wait(attempt, &pair)) => is_first?,
        lost = ttl_lock.nodes.keep_waiting() => lost.map(|()| false)?,
    };
    if !is_first {
        return Ok(None);
    }
    Ok(holder::grant(ttl_lock, &session.id_node).await?)
}

async fn create(session: Arc<Session>, call: Arc<Call>, periods: Periods) -> Result<TtlLock, AttemptError> {
    let common = call.common.clone();
    let uuid = crate::store::attempt::attempt();
    let open = common.recipe.persistent.subscribe();
    let record = Record { owner: uuid.to_string(), ..Record::default() };
    let expires = Tick::now() + without_slack(periods.ttl, periods.ttl);

    let created =
        outlined(Pair::create(&Attempt { session: &session, call: &call }, uuid, &record.to_bytes())).await;

    let options = call.request.options;
    let ttl_lock = move |pair| TtlLock {
        nodes: Nodes { common, pair, periods, record, options, version: 0, expires, _open: open },
        ending: Ending::default(),
    };
    if !matches!(created, Err(AttemptError::SessionOver)) {
        return created.map(ttl_lock);
    }

    // The nodes may exist, and TTL nodes survive the end of a session. Find and delete them on the
    // next session.
    session.tasks.spawn(async move {
        let path = &call.request.path;
        let find =
            call.common.on_any_session(|session| async move { Pair::find(&session, path, uuid).await });
        if let Ok(Ok(Some(pair))) = tokio::time::timeout(periods.ttl, find).await {
            drop(ttl_lock(pair));
        }
    });

    Err(AttemptError::SessionOver)
}
