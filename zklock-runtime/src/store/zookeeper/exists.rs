//! Whether a node stands and whose it is, also without the right to read it.

use zookeeper_client as zk;

/// Whether there is a node.
pub(super) async fn stands(client: &zk::Client, path: &str) -> Result<bool, zk::Error> {
    match client.check_stat(path).await {
        Err(zk::Error::NoAuth) => Ok(true),
        stat => Ok(stat?.is_some()),
    }
}

/// Whether there is one, and it is of the session that the connection is in.
pub(super) async fn is_own(client: &zk::Client, path: &str) -> Result<bool, zk::Error> {
    Ok(client.list_ephemerals(path).await?.iter().any(|own| own == path))
}

/// Whether the node is somebody's lock: containers and nodes with a time to live have no owner for clients
/// (`DataNode.getClientEphemeralOwner`).
pub(super) fn is_held(stat: &zk::Stat) -> bool {
    stat.ephemeral_owner != 0
}
