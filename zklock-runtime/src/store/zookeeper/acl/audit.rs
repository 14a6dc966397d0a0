//! Finds the nodes that admit more clients than their chroot, or fewer.

use zookeeper_client as zk;

use super::{AclOption, is_open, masked_user, option};
use crate::{
    error::Error,
    path::notes,
    store::zookeeper::{
        config::Config,
        errors::request_failed,
        session::ensemble::{NODE, chroot_id::PINNED},
    },
};

/// The number of nodes that are checked.
const MAX_NODES: usize = 1000;

/// The number of nodes that are named for each kind of difference.
const NAMED_NODES: usize = 5;

/// Compares the nodes below the chroot with the chroot, level by level, and describes each kind of
/// difference. `root` must have no chroot.
pub(crate) async fn differences(root: &zk::Client, config: &Config) -> Result<Vec<String>, Error> {
    let chroot = config.address.chroot_node();
    let (expected, _) =
        root.get_acl(chroot).await.map_err(|error| request_failed(config, "READ", chroot, error))?;
    let is_protected = !is_open(&expected);
    // zklock creates this node read-only for every client, and never changes it.
    let pinned = format!("{NODE}/{PINNED}");

    let mut open = Vec::new();
    let mut closed = Vec::new();
    let mut level = vec![chroot.to_owned()];
    let mut left = MAX_NODES;
    while !level.is_empty() && left > 0 {
        level = children(root, config, &level, left).await?;
        left -= level.len();

        let replies: Vec<_> = level.iter().map(|node| root.get_acl(node)).collect();
        for (node, reply) in level.iter().zip(replies) {
            match reply.await {
                Ok((found, _)) if is_protected && is_open(&found) => open.push(node.clone()),
                Ok(_) if node.ends_with(&pinned) => {}
                Ok((found, _)) if expected.iter().all(|entry| admits(&found, entry)) => {}
                Ok(_) | Err(zk::Error::NoAuth) => closed.push(node.clone()),
                Err(zk::Error::NoNode) => {}
                Err(error) => return Err(request_failed(config, "READ", node, error)),
            }
        }
    }

    let mut differences = Vec::new();
    if is_protected && option(config) == Some(AclOption::Open) {
        differences.push("the chroot is protected, but this address creates open nodes".to_owned());
    }

    for (nodes, kind) in [
        (open, "open nodes, which any client can change although the chroot is protected"),
        (closed, "nodes that lock out clients which the chroot admits, as `Acl::Creator` does"),
    ] {
        if !nodes.is_empty() {
            let named = nodes[..nodes.len().min(NAMED_NODES)].join("\", \"");
            differences.push(format!("{kind}: {}, such as \"{named}\"", nodes.len()));
        }
    }

    if is_protected && left == 0 {
        differences.push(format!("only the first {MAX_NODES} nodes were checked, so others may be open"));
    }

    Ok(differences)
}

/// Returns the paths of up to `limit` children of the readable `parents`. Notes are left out.
pub(crate) async fn children(
    root: &zk::Client,
    config: &Config,
    parents: &[String],
    limit: usize,
) -> Result<Vec<String>, Error> {
    let mut paths = Vec::new();
    let replies: Vec<_> = parents.iter().map(|parent| root.list_children(parent)).collect();
    for (parent, reply) in parents.iter().zip(replies) {
        let names = match reply.await {
            Err(zk::Error::NoAuth | zk::Error::NoNode) => continue,
            names => names.map_err(|error| request_failed(config, "READ", parent, error))?,
        };
        let below = names.iter().map(|name| format!("{}/{name}", parent.trim_end_matches('/')));
        let relevant = below.filter(|path| path != "/zookeeper" && !notes::is_for_notes(path));
        paths.extend(relevant.take(limit - paths.len()));
    }
    Ok(paths)
}

/// Returns whether `entries` grant the identity in `wanted` each permission that it has there, and that a
/// lock can need.
fn admits(entries: &[zk::Acl], wanted: &zk::Acl) -> bool {
    let needed =
        [zk::Permission::READ, zk::Permission::WRITE, zk::Permission::CREATE, zk::Permission::DELETE];
    let is_granted = |permission| {
        entries.iter().any(|entry| entry.permission().has(permission) && applies_to(entry, wanted))
    };
    needed.into_iter().filter(|&permission| wanted.permission().has(permission)).all(is_granted)
}

/// Returns whether `entry` may apply to the identity in `wanted`, which is an entry of the chroot.
///
/// The server masks the digests for a client without the ADMIN permission, and a masked digest may be any
/// digest of its user. However, a masked `entry` that grants ADMIN cannot be the one of this client's login.
fn applies_to(entry: &zk::Acl, wanted: &zk::Acl) -> bool {
    let masks = |masked: &zk::Acl, other: &zk::Acl| {
        other.id().split_once(':').is_some_and(|(user, _)| masked_user(masked) == Some(user))
    };
    entry.scheme() == "world"
        || entry.auth_id() == wanted.auth_id()
        || masks(wanted, entry)
        || masks(entry, wanted) && !entry.permission().has(zk::Permission::ADMIN)
}
