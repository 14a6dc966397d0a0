//! The id node below the chroot, whose children say how it is used.
//!
//! A copy of the root's id has a stamp, which is a child that is named after the transaction that
//! created the chroot. If a tool copies the chroot to another ensemble, the stamp no longer matches.
//! The id must then be dropped, because the tokens of two ensembles are not comparable. A tool
//! that copies the chroot again overwrites the id but keeps the valid stamp, so every stamp must match.

use zookeeper_client as zk;

use super::{NODE, acl_of, data_of, parent_acl};
use crate::{
    store::zookeeper::{acl::NodeAcl, config::Config, errors::is_lasting_refusal},
    token::Ensemble,
};

/// A child which records that services use this id, so that they keep it when another tenant
/// creates an id at the root. Releases up to 0.1.3 switch to the root's id, so an id node with
/// neither this child nor a stamp may be a leftover. A pinned copy still yields to the same id at the root.
pub(crate) const PINNED: &str = "pinned";

/// The start of a stamp's name.
const STAMP: &str = "copy-";

/// The state of the id node below the chroot.
pub(super) enum ChrootId {
    /// The node does not exist, or the address has no chroot.
    Missing,
    /// The node exists. Both flags are `false` if it is unreadable.
    Present { is_pinned: bool, is_copy: bool },
    /// The node is a copy with a stamp that does not match the chroot.
    Foreign { children: Vec<String> },
}

impl ChrootId {
    pub(super) async fn read(root: &zk::Client, config: &Config) -> Result<Self, zk::Error> {
        if config.address.chroot().is_empty() {
            return Ok(Self::Missing);
        }

        let node = node(config);
        let (children, expected) = tokio::join!(root.list_children(&node), stamp(root, config));
        let children = match children {
            Err(zk::Error::NoNode) => return Ok(Self::Missing),
            Err(zk::Error::NoAuth) => Vec::new(),
            children => children?,
        };

        let stamps: Vec<_> = children.iter().filter(|child| child.starts_with(STAMP)).collect();
        let is_copy = !stamps.is_empty();
        let is_foreign = match stamps[..] {
            [] => false,
            [stamp] => expected?.is_some_and(|expected| expected != *stamp),
            // At most one of several stamps can match.
            _ => true,
        };

        if is_foreign {
            return Ok(Self::Foreign { children });
        }
        Ok(Self::Present { is_pinned: children.iter().any(|child| child == PINNED), is_copy })
    }
}

/// Returns the absolute path of the id node below the chroot.
pub(super) fn node(config: &Config) -> String {
    format!("{}{NODE}", config.address.chroot())
}

/// Returns the name of the stamp for this chroot, or `None` if the chroot cannot be read.
async fn stamp(root: &zk::Client, config: &Config) -> Result<Option<String>, zk::Error> {
    match root.check_stat(config.address.chroot()).await {
        Err(zk::Error::NoAuth) => Ok(None),
        stat => Ok(stat?.map(|stat| format!("{STAMP}{:x}-{}", stat.czxid, stat.ctime))),
    }
}

/// Copies the root's id below the chroot, unless an id exists there or the server refuses.
///
/// The copy is not pinned. Other processes could otherwise put their session markers below it, where
/// the sweeps of running services do not look.
pub(super) async fn create_copy(
    root: &zk::Client,
    config: &Config,
    acl: &NodeAcl,
    ensemble: Ensemble,
) -> Result<(), zk::Error> {
    if config.address.chroot().is_empty() {
        return Ok(());
    }
    let Some(stamp) = stamp(root, config).await? else { return Ok(()) };

    let node = node(config);
    let chroot_acl = parent_acl(root, &node).await?;
    // Without DELETE on the copy, an operator could not remove the stamp, and therefore not the chroot.
    let acl = acl_of(acl, &chroot_acl).with_deleters_of(&chroot_acl);
    let options = zk::CreateMode::Persistent.with_acls(acl.acls());

    let mut multi = root.new_multi_writer();
    multi.add_create(&node, &data_of(ensemble), &options)?;
    multi.add_create(&format!("{node}/{stamp}"), b"", &options)?;
    ignore_refusal(multi.commit().await.map_err(zk::Error::from))
}

/// Deletes a foreign copy. `children` includes its stamp, so the request cannot delete a valid copy
/// that another process has created in the meantime.
pub(super) async fn delete(root: &zk::Client, node: &str, children: &[String]) -> Result<(), zk::Error> {
    let mut multi = root.new_multi_writer();
    for child in children {
        multi.add_delete(&format!("{node}/{child}"), None)?;
    }
    multi.add_delete(node, None)?;

    match multi.commit().await.map_err(zk::Error::from) {
        // After these errors, another process has changed the node, and the caller reads it again.
        Ok(_) | Err(zk::Error::NoNode | zk::Error::NotEmpty) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Pins the id in `node`, unless it is pinned already or does not allow children.
pub(super) async fn pin(root: &zk::Client, node: &str) -> Result<(), zk::Error> {
    let options = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_read());
    ignore_refusal(root.create(&format!("{node}/{PINNED}"), b"", &options).await)
}

fn ignore_refusal<T>(result: Result<T, zk::Error>) -> Result<(), zk::Error> {
    result.map(drop).or_else(|error| if is_lasting_refusal(&error) { Ok(()) } else { Err(error) })
}
