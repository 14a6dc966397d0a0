//! Checks whether a node exists and which session owns it, even without permission to read it.

use zookeeper_client as zk;

/// Returns whether a node exists at `path`.
pub(crate) async fn stands(client: &zk::Client, path: &str) -> Result<bool, zk::Error> {
    match client.check_stat(path).await {
        Err(zk::Error::NoAuth) => Ok(true),
        stat => Ok(stat?.is_some()),
    }
}

/// Returns whether `path` is an ephemeral node of the connection's session.
pub(crate) async fn is_own(client: &zk::Client, path: &str) -> Result<bool, zk::Error> {
    Ok(client.list_ephemerals(path).await?.iter().any(|own| own == path))
}

/// Returns whether the node is ephemeral, and so a held lock. The server reports no owner for
/// containers and TTL nodes (`DataNode.getClientEphemeralOwner`).
pub(crate) fn is_held(stat: &zk::Stat) -> bool {
    stat.ephemeral_owner != 0
}
