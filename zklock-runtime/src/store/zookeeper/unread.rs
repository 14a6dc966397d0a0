//! What can be told of a node without the right to read it.
//!
//! Since 3.8.4 and 3.9.2 a server tells nobody what becomes of a node that he may not read (CVE-2024-23944), not even that it is
//! gone, and does not show it either (ZOOKEEPER-2590). But only a node that stands is refused.

use std::{sync::Arc, time::Duration};

use zookeeper_client as zk;

use super::{answer::Setback, room::Taken, session::Session};
use crate::store::BoxFuture;

/// A node of somebody else that we may not read.
pub(super) struct Unread {
    /// `None` where the server does not show it.
    pub(super) stat: Option<zk::Stat>,
    pub(super) changed: BoxFuture<zk::EventType>,
}

/// Watches a node that we may not read; `None` if it is gone already.
pub(super) async fn watch(
    session: &Arc<Session>,
    path: &str,
    room: Option<Taken>,
) -> Result<Result<Option<Unread>, zk::Error>, Setback> {
    let looked = session.ask(|client| async move { client.check_and_watch_stat(path).await }).await?;
    let (stat, watcher) = match looked {
        Ok((None, _)) => return Ok(Ok(None)),
        Ok((stat, watcher)) => (stat, Some(watcher)),
        Err(zk::Error::NoAuth) => (None, None),
        Err(error) => return Ok(Err(error)),
    };
    let changed = changed(session.clone(), path.to_owned(), stat.map(|stat| stat.czxid), watcher);
    let changed = Box::pin(async move {
        let _room = room;
        changed.await
    });
    Ok(Ok(Some(Unread { stat, changed })))
}

/// Resolves when the node has changed, by its `watcher` or by looks.
async fn changed(
    session: Arc<Session>,
    path: String,
    czxid: Option<i64>,
    watcher: Option<zk::OneshotWatcher>,
) -> zk::EventType {
    let mut told = std::pin::pin!(async move {
        match watcher {
            Some(watcher) => watcher.changed().await.event_type,
            None => std::future::pending().await,
        }
    });
    let path = &*path;
    loop {
        tokio::select! {
            event = &mut told => return event,
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        match session.ask(|client| async move { client.check_stat(path).await }).await {
            Ok(Ok(None)) => return zk::EventType::NodeDeleted,
            // Another one, or the same, which may be seen by now.
            Ok(Ok(Some(stat))) if Some(stat.czxid) != czxid => return zk::EventType::NodeCreated,
            Ok(_) => {}
            Err(_) => return zk::EventType::Session,
        }
    }
}
