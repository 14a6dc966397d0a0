//! Finds out whether a service could take a lock, without changing any node.

use std::collections::VecDeque;

use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    acl::NodeAcl,
    config::Config,
    errors::{parent, request_failed},
    session::{ensemble, marker},
};
use crate::error::Error;

/// The number of nodes below which a lock is tried.
const MAX_TRIED: usize = 1000;

/// Returns the error that a service would get from connecting, or from locking any path. Returns
/// `Ok` with the refusal if locks are refused directly below the chroot, but may work further down.
/// `root` must have no chroot.
pub(super) async fn lock(root: &zk::Client, config: &Config) -> Result<Option<Error>, Error> {
    let chroot = config.address.chroot();
    // A missing id is no obstacle, because a service that may create a lock below the chroot may also
    // create the id there.
    ensemble::find(root, config).await?;

    let acl = &NodeAcl::choose(root, config).await?;
    match lock_below(root, config, acl, chroot).await {
        Err(refusal @ Error::Refused { .. }) if may_work_further_down(root, config, acl).await? => {
            Ok(Some(refusal))
        }
        result => result.map(|()| None),
    }
}

/// Searches the nodes below the chroot for one whose ACL permits locks, because ZooKeeper's nodes do
/// not inherit their ACLs. A tree that is too large to search, or that has an unreadable node that may
/// have children, counts as permitting them.
async fn may_work_further_down(root: &zk::Client, config: &Config, acl: &NodeAcl) -> Result<bool, Error> {
    let (mut parents, mut tried) = (VecDeque::from([config.address.chroot().to_owned()]), 0);
    while let Some(parent) = parents.pop_front() {
        let children = match root.list_children(if parent.is_empty() { "/" } else { &parent }).await {
            Err(zk::Error::NoAuth) if may_have_children(root, &parent).await => return Ok(true),
            Err(zk::Error::NoAuth | zk::Error::NoNode) => continue,
            children => children.map_err(|error| config.unavailable(Some(error)))?,
        };
        // No lock can have one of these names.
        let nodes = children.iter().filter(|child| !child.starts_with("_c_"));
        for node in nodes.map(|child| format!("{parent}/{child}")).filter(|node| node != "/zookeeper") {
            tried += 1;
            if tried > MAX_TRIED || lock_below(root, config, acl, &node).await.is_ok() {
                return Ok(true);
            }
            parents.push_back(node);
        }
    }
    Ok(false)
}

/// Returns `false` if the unreadable `node` is known to have no child that could contain locks.
async fn may_have_children(root: &zk::Client, node: &str) -> bool {
    let path = if node.is_empty() { "/" } else { node };
    if let Ok(stat) = root.check_stat(path).await {
        // Neither the ensemble id nor `/zookeeper` contains locks.
        let id_node = format!("{node}{}", ensemble::NODE);
        let has_id = matches!(root.check_stat(&id_node).await, Ok(Some(_)));
        return stat.is_some_and(|stat| stat.num_children > i32::from(has_id) + i32::from(node.is_empty()));
    }
    // ZooKeeper 3.9 also refuses `exists`. A trial deletion depends only on the parent's ACL, and passes
    // only if the node is empty. The check after it always fails, so the server deletes nothing.
    let mut multi = root.new_multi_writer();
    if multi.add_delete(path, None).and_then(|()| multi.add_check_version(path, -1)).is_err() {
        return true;
    }
    !matches!(multi.commit().await, Err(zk::MultiWriteError::OperationFailed { index: 1, .. }))
}

/// Returns the error that a service would get from locking a path directly below `directory`.
async fn lock_below(root: &zk::Client, config: &Config, acl: &NodeAcl, directory: &str) -> Result<(), Error> {
    let node = format!("{directory}/_c_dry_run_{}", Uuid::new_v4());
    let mut multi = root.new_multi_writer();
    // The last operation always fails, so the server applies none of them.
    multi
        .add_create(&node, &[], &zk::CreateMode::Ephemeral.with_acls(acl.acls()))
        .and_then(|()| multi.add_delete(&node, None))
        .and_then(|()| multi.add_check_version(&node, -1))
        .map_err(|error| Error::backend(None, error))?;
    let (permission, error) = match multi.commit().await {
        Ok(_) | Err(zk::MultiWriteError::OperationFailed { index: 2, .. }) => return Ok(()),
        Err(zk::MultiWriteError::OperationFailed { index: 1, source }) => ("DELETE", source),
        Err(error) => ("CREATE", error.into()),
    };
    Err(match error {
        zk::Error::UnexpectedErrorCode(marker::EPHEMERAL_ON_LOCAL_SESSION) => marker::local_sessions(),
        error => request_failed(config, permission, parent(&node), error),
    })
}
