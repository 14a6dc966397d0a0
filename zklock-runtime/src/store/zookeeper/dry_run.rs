//! Finds out whether a service could take a lock, without changing any node.

use std::{collections::VecDeque, time::Duration};

use tokio::time::timeout;
use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    acl::{NodeAcl, audit},
    config::Config,
    errors::{parent, request_failed},
    job,
    nodes::exists::is_held,
    session::{ensemble, marker},
};
use crate::error::Error;

/// The number of nodes below which a lock is tried.
const MAX_TRIED: usize = 1000;

/// The time limit of the search for nodes that the login may not write.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the error that a service would get from connecting, or from locking any path. Returns
/// `Ok` with the refusal if some paths are refused, but others may work. `root` must have no chroot.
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
        Err(error) => Err(error),
        // A lock works, so a search that fails is no error. The audit of the ACLs reads the same nodes, and
        // reports such a failure.
        Ok(()) => Ok(timeout(SEARCH_TIMEOUT, find_read_only_node(root, config, acl)).await.unwrap_or(None)),
    }
}

/// Returns the refusal for the first node below the chroot that this login may read, but may not use for
/// a lock or as the record of a job.
async fn find_read_only_node(root: &zk::Client, config: &Config, acl: &NodeAcl) -> Option<Error> {
    let mut tried = Vec::new();
    let mut level = vec![config.address.chroot_node().to_owned()];
    let mut left = MAX_TRIED;

    while !level.is_empty() && left > 0 {
        level = audit::children(root, config, &level, left).await.ok()?;
        left -= level.len();
        // Apart from a job's record, a service need not write the reserved nodes of other clients.
        level.retain(|node| is_job_record(node) || !name(node).starts_with("_c_"));

        let replies: Vec<_> = level.iter().map(|node| root.get_acl(node)).collect();
        for (node, reply) in level.iter().zip(replies) {
            let Ok((entries, stat)) = reply.await else { continue };
            // Each trial is a write request, so nodes of the same kind with the same ACL share one.
            let class = (is_job_record(node), entries);
            if is_held(&stat) || tried.contains(&class) {
                continue;
            }

            let trial = if is_job_record(node) {
                write_record(root, config, node).await
            } else {
                lock_below(root, config, acl, node).await
            };
            match trial {
                Ok(()) => tried.push(class),
                // The server may have removed an empty directory in the meantime.
                Err(refusal @ Error::Refused { .. }) if is_unchanged(root, node, &stat).await => {
                    return Some(refusal);
                }
                Err(_) => {}
            }
        }
    }

    None
}

fn is_job_record(node: &str) -> bool {
    name(node) == job::NODE
}

fn name(node: &str) -> &str {
    node.rsplit('/').next().unwrap_or(node)
}

async fn is_unchanged(root: &zk::Client, node: &str, earlier: &zk::Stat) -> bool {
    matches!(root.check_stat(node).await, Ok(Some(now)) if now.czxid == earlier.czxid)
}

/// Returns the error that a service would get from updating the record of a job in `node`.
async fn write_record(root: &zk::Client, config: &Config, node: &str) -> Result<(), Error> {
    let missing = format!("{node}/_c_dry_run_{}", Uuid::new_v4());
    let mut multi = root.new_multi_writer();
    // The check always fails, so the server does not apply the write.
    multi
        .add_set_data(node, &[], None)
        .and_then(|()| multi.add_check_version(&missing, -1))
        .map_err(|error| Error::backend(None, error))?;

    match multi.commit().await {
        Ok(_) | Err(zk::MultiWriteError::OperationFailed { index: 1, .. }) => Ok(()),
        Err(error) => Err(request_failed(config, "WRITE", node, error.into())),
    }
}

/// Searches the nodes below the chroot for one whose ACL permits locks, because ZooKeeper's nodes do
/// not inherit their ACLs. A tree that is too large to search, or that has an unreadable node that may
/// have children, counts as permitting them.
async fn may_work_further_down(root: &zk::Client, config: &Config, acl: &NodeAcl) -> Result<bool, Error> {
    let mut parents = VecDeque::from([config.address.chroot().to_owned()]);
    let mut tried = 0;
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
    // Since 3.8.4 and 3.9.2, ZooKeeper also refuses `exists`. A trial deletion depends only on the parent's
    // ACL, and passes only if the node is empty. The check after it always fails, so the server deletes
    // nothing.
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
