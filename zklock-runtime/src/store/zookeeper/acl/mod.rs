//! Chooses the ACL of new nodes. ZooKeeper's nodes inherit nothing, so every request to create a
//! node carries the whole list. `audit` compares existing nodes with the chroot for `zklock doctor`.

#[cfg(feature = "sqlx")]
pub(super) mod audit;

use std::sync::atomic::Ordering;

use zookeeper_client as zk;

use super::{
    address::security::AclOption,
    config::{Acl, Config},
    errors::request_failed,
};
use crate::{error::Error, observe::log};

/// The ACL that a session gives to its new nodes.
#[derive(Debug)]
pub(crate) struct NodeAcl(Vec<zk::Acl>);

impl NodeAcl {
    /// Returns the ACL that the address asks for, or else the builder's. `root` must have no chroot.
    pub(super) async fn choose(root: &zk::Client, config: &Config) -> Result<Self, Error> {
        Ok(Self(match (config.address.security.acl, config.acl) {
            (Some(AclOption::Chroot), _) => of_chroot(root, config).await?,
            (Some(AclOption::Creator), _) | (None, Acl::Creator) => zk::Acls::creator_all().to_vec(),
            (None, Acl::Open) => zk::Acls::anyone_all().to_vec(),
        }))
    }

    pub(super) fn acls(&self) -> zk::Acls<'_> {
        zk::Acls::new(&self.0)
    }

    /// Returns a copy that also grants `permission` to every client.
    pub(super) fn with_anyone(&self, permission: zk::Permission) -> Self {
        let mut entries = self.0.clone();
        if !grants_anyone(&entries, permission) {
            entries.push(zk::Acl::new(permission, zk::AuthId::anyone()));
        }
        Self(entries)
    }

    /// Also grants DELETE to the clients that have it in `entries`, unless their digest is masked.
    pub(super) fn with_deleters_of(mut self, entries: &[zk::Acl]) -> Self {
        let may_delete = |entry: &zk::Acl| entry.permission().has(zk::Permission::DELETE);
        for entry in entries.iter().filter(|entry| may_delete(entry) && masked_user(entry).is_none()) {
            if !self.0.contains(entry) && !grants_anyone(&self.0, zk::Permission::DELETE) {
                self.0.push(zk::Acl::new(zk::Permission::DELETE, entry.auth_id().clone()));
            }
        }
        self
    }

    /// Returns the bytes that this ACL adds to a request.
    pub(super) fn size(&self) -> usize {
        // An entry has three integers: its permissions, and the lengths of its two strings.
        self.0.iter().map(|entry| 12 + entry.scheme().len() + entry.id().len()).sum()
    }

    /// Logs a warning if new nodes are open although the chroot is protected. Only the first session
    /// of a `Locks` checks that.
    pub(super) async fn warn_if_open(&self, root: &zk::Client, config: &Config) {
        let chroot = config.address.chroot_node();
        if is_open(&self.0)
            && !config.known.has_checked_acl.swap(true, Ordering::Relaxed)
            && root.get_acl(chroot).await.is_ok_and(|(entries, _)| !is_open(&entries))
        {
            log!(warn: "the chroot \"{chroot}\" is protected, but zklock creates open nodes below it, so \
                any client can delete locks and job records; add the option acl=chroot to the address");
        }
    }
}

async fn of_chroot(root: &zk::Client, config: &Config) -> Result<Vec<zk::Acl>, Error> {
    let chroot = config.address.chroot_node();
    // A follower may lag behind the leader, and the session would keep an outdated ACL.
    root.sync(chroot).await.map_err(|error| config.unavailable(Some(error)))?;

    match root.get_acl(chroot).await {
        Ok((entries, _)) if entries.iter().any(|entry| masked_user(entry).is_some()) => Err(Error::refused(
            None,
            format!(
                "acl=chroot cannot copy the ACL of \"{chroot}\", because the server masks its digests for a \
                 client without the ADMIN permission; check whether the login is wrong or outdated, or \
                 grant it ADMIN on that node"
            ),
        )),
        Ok((entries, _)) => Ok(entries),
        Err(zk::Error::NoNode) => Err(Error::config(format!(
            "the chroot \"{chroot}\" does not exist, so acl=chroot has no ACL to copy; correct the address, \
             or create that node with the ACL that the locks should have"
        ))),
        Err(error) => Err(request_failed(config, "READ", chroot, error)),
    }
}

/// Returns the user of `entry` if the server has replaced its digest with `x`. No login matches a
/// copy of such an entry.
fn masked_user(entry: &zk::Acl) -> Option<&str> {
    if entry.scheme() == "digest" { entry.id().strip_suffix(":x") } else { None }
}

/// Returns whether a client without a login can change or delete anything through these entries.
fn is_open(entries: &[zk::Acl]) -> bool {
    let changes = [zk::Permission::WRITE, zk::Permission::DELETE, zk::Permission::ADMIN];
    changes.into_iter().any(|permission| grants_anyone(entries, permission))
}

/// Returns whether `entries` grant `permission` to a client without a login.
pub(super) fn grants_anyone(entries: &[zk::Acl], permission: zk::Permission) -> bool {
    entries.iter().any(|entry| entry.scheme() == "world" && entry.permission().has(permission))
}
