//! Locks whose nodes outlive the session and the process. They end when nobody has renewed them for their TTL.

mod holder;
pub(super) mod record;
pub(in super::super) mod resume;
mod ttl_lock;

use std::sync::Arc;

use self::{
    record::{Periods, Record},
    ttl_lock::{Ending, Nodes, TtlLock},
};
use super::{pair::Pair, turn, uncancelled::uncancelled};
use crate::{
    background::clock::Tick,
    hold::Hold,
    store::zookeeper::{
        answer::Setback, attempt::Attempt, call::Call, heard::without_slack, session::Session,
    },
};

/// Queues once. `None` if the nodes were lost before their turn. Cancel-safe.
pub(super) async fn contend(attempt: &Attempt<'_>, millis: u32) -> Result<Option<Arc<Hold>>, Setback> {
    let session = attempt.session;
    let mut ttl_lock =
        uncancelled(session, create(session.clone(), attempt.call.clone(), Periods::of(millis))).await?;
    let pair = ttl_lock.nodes.pair.clone();
    let is_first = tokio::select! {
        is_first = turn::wait(attempt, &pair) => is_first?,
        lost = ttl_lock.nodes.keep_waiting() => lost.map(|()| false)?,
    };
    if !is_first {
        return Ok(None);
    }
    Ok(holder::grant(ttl_lock, session.home.ensemble).await?)
}

async fn create(session: Arc<Session>, call: Arc<Call>, periods: Periods) -> Result<TtlLock, Setback> {
    let (home, uuid) = (call.home.clone(), crate::store::attempt::attempt());
    let open = home.recipe.persistent.subscribe();
    let record = Record { owner: uuid.to_string(), ..Record::default() };
    let expires = Tick::now() + without_slack(periods.ttl, periods.ttl);
    let created = Pair::create(&Attempt { session: &session, call: &call }, uuid, &record.to_bytes()).await;
    let options = call.request.options;
    let ttl_lock = move |pair| TtlLock {
        nodes: Nodes { home, pair, periods, record, options, version: 0, expires, _open: open },
        ending: Ending::default(),
    };
    if !matches!(created, Err(Setback::SessionOver)) {
        return created.map(ttl_lock);
    }
    // The nodes may exist, and the end of the session does not delete them: the next session does.
    session.tasks.spawn(async move {
        let path = &call.request.path;
        let find = call.home.on_any_session(|session| async move { Pair::find(&session, path, uuid).await });
        if let Ok(Ok(Some(pair))) = tokio::time::timeout(periods.ttl, find).await {
            drop(ttl_lock(pair));
        }
    });
    Err(Setback::SessionOver)
}
