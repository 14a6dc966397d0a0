//! Watches a node that we have no permission to read.
//!
//! Since 3.8.4 and 3.9.2, a server sends no watch events for such a node (CVE-2024-23944), not even
//! for its deletion, and refuses `exists` on it (ZOOKEEPER-2590). It refuses only if the node
//! exists, so polling still detects the deletion.
//!
//! In ZooKeeper 3.9.3, `NIOServerCnxn.process` and `FinalRequestProcessor` make these checks.
//! `a_waiter_notices_the_deletion_of_unreadable_nodes` in `store/zookeeper/tests/permissions.rs`
//! tests this.

use std::{sync::Arc, time::Duration};

use zookeeper_client as zk;

use super::watches::{OtherNode, with_permit};
use crate::store::zookeeper::{
    errors::AttemptError,
    session::{Session, connection::Watch, watch_budget::WatchPermit},
};

/// Watches a node that we may not read. Returns `None` if the node is already gone.
pub(crate) async fn watch(
    session: &Arc<Session>,
    path: &str,
    permit: Option<WatchPermit>,
) -> Result<Result<Option<OtherNode>, zk::Error>, AttemptError> {
    let looked = session.ask(|client| async move {
        let (stat, watcher) = client.check_and_watch_stat(path).await?;
        Ok((stat, client.wrap_watcher(watcher)))
    });
    let (stat, watcher) = match looked.await? {
        Ok((None, _)) => return Ok(Ok(None)),
        Ok((stat, watcher)) => (stat, Some(watcher)),
        Err(zk::Error::NoAuth) => (None, None),
        Err(error) => return Ok(Err(error)),
    };

    let changed = changed(session.clone(), path.to_owned(), stat.map(|stat| stat.czxid), watcher);
    Ok(Ok(Some(OtherNode { stat, changed: with_permit(permit, changed) })))
}

/// Waits until `watcher` fires, or until a poll, once a second, shows that the node has changed.
async fn changed(
    session: Arc<Session>,
    path: String,
    czxid: Option<i64>,
    watcher: Option<Watch>,
) -> zk::EventType {
    let mut told = std::pin::pin!(async move {
        match watcher {
            Some(watcher) => watcher.changed().await,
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
            // Either the node was replaced, or it has become readable.
            Ok(Ok(Some(stat))) if Some(stat.czxid) != czxid => return zk::EventType::NodeCreated,
            Ok(_) => {}
            Err(_) => return zk::EventType::Session,
        }
    }
}
