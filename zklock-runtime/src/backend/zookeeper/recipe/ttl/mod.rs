//! Locks whose nodes outlive the session and the process. They end when nobody has renewed them for their TTL.

mod holder;
mod lease;
pub(super) mod record;
pub(in super::super) mod resume;

use std::sync::Arc;

use self::{
    lease::{Ending, Lease, Nodes},
    record::{Periods, Record},
};
use super::{pair::Pair, turn, uncancelled::uncancelled};
use crate::{
    backend::zookeeper::{
        answer::Setback, attempt::Attempt, call::Call, heard::without_slack, session::Session,
    },
    clock::Tick,
    hold::Hold,
};

/// Queues once. `None` if the nodes were lost before their turn. Cancel-safe.
pub(super) async fn contend(attempt: &Attempt<'_>, millis: u32) -> Result<Option<Arc<Hold>>, Setback> {
    let session = attempt.session;
    let mut lease =
        uncancelled(session, create(session.clone(), attempt.call.clone(), Periods::of(millis))).await?;
    let pair = lease.nodes.pair.clone();
    let is_first = tokio::select! {
        is_first = turn::wait(attempt, &pair) => is_first?,
        lost = lease.nodes.keep_waiting() => lost.map(|()| false)?,
    };
    if !is_first {
        return Ok(None);
    }
    Ok(holder::grant(lease, session.home.ensemble).await?)
}

async fn create(session: Arc<Session>, call: Arc<Call>, periods: Periods) -> Result<Lease, Setback> {
    let (home, uuid) = (call.home.clone(), crate::backend::attempt::attempt());
    let open = home.recipe.persistent.subscribe();
    let record = Record { owner: uuid.to_string(), ..Record::default() };
    let expires = Tick::now() + without_slack(periods.ttl, periods.ttl);
    let created = Pair::create(&Attempt { session: &session, call: &call }, uuid, &record.to_bytes()).await;
    let options = call.request.options;
    let lease = move |pair| Lease {
        nodes: Nodes { home, pair, periods, record, options, version: 0, expires, _open: open },
        ending: Ending::default(),
    };
    if !matches!(created, Err(Setback::SessionOver)) {
        return created.map(lease);
    }
    // The nodes may exist, and the end of the session does not delete them: the next session does.
    session.tasks.spawn(async move {
        let path = &call.request.path;
        let find = call.home.on_any_session(|session| async move { Pair::find(&session, path, uuid).await });
        if let Ok(Ok(Some(pair))) = tokio::time::timeout(periods.ttl, find).await {
            drop(lease(pair));
        }
    });
    Err(Setback::SessionOver)
}
