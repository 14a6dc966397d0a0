//! Shares one directory listing among all waiters of a session that need it at the same time.

use std::{sync::Arc, time::Duration};

use zookeeper_client as zk;

use super::{
    entries, permits,
    state::{Lister, Listing},
};
use crate::{
    background::clock::Tick,
    boxed::BoxFuture,
    path::LockPath,
    store::zookeeper::{errors::AttemptError, session::Session},
};

/// Returns a listing that was requested after this call began. Cancel-safe.
pub(crate) async fn list(session: &Arc<Session>, lister: &Lister) -> Result<Arc<Listing>, AttemptError> {
    let Lister { path, last } = lister;
    let since = Tick::now();
    let mut last = last.lock().await;
    if let Some(listing) = last.as_ref().filter(|listing| listing.asked > since) {
        return Ok(listing.clone());
    }

    let asked = Tick::now();
    let answer = session.ask(|client| async move { client.get_children(path.as_str()).await });
    let (children, pzxid) = match answer.await? {
        Ok((children, stat)) => (children, stat.pzxid),
        Err(zk::Error::NoNode) => (Vec::new(), 0),
        Err(error) => return Err(session.refusal(path, "READ", path.as_str(), error)),
    };

    let permits = permits::stored(session, path, &children).await?;
    let change: BoxFuture<'static, ()> = Box::pin(children_change(session.clone(), path.clone(), pzxid));
    let listing = Listing { entries: entries::read(&children), permits, asked, change: Some(change).into() };
    Ok(last.insert(Arc::new(listing)).clone())
}

async fn children_change(session: Arc<Session>, path: LockPath, pzxid: i64) {
    /// How often the directory is polled if the session already has too many watches to set
    /// another.
    const POLL: Duration = Duration::from_millis(500);

    let path = path.as_str();
    let Some(_permit) = session.watch_budget.others.try_take(session.length_from_root(path)) else {
        return tokio::time::sleep(POLL).await;
    };

    // Ignore errors here, because the next listing reports them.
    let watched = session.ask(|client| async move {
        let (_, stat, watcher) = client.get_and_watch_children(path).await?;
        Ok((stat, client.wrap_watcher(watcher)))
    });

    if let Ok(Ok((stat, watcher))) = watched.await
        && stat.pzxid == pzxid
    {
        watcher.changed().await;
    }
}
