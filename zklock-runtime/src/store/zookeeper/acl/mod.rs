//! Chooses the ACL of new nodes. ZooKeeper's nodes inherit nothing, so every request to create a
//! node carries the whole list. `audit` compares existing nodes with the chroot for `zklock doctor`.

#[cfg(feature = "sqlx")]
pub(super) mod audit;

use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    address::security::AclOption,
    config::{Acl, Config},
    errors::{is_lasting_refusal, request_failed},
};
use crate::{error::Error, typed::auth_name};

/// The ACL that a session gives to its new nodes.
#[derive(Debug)]
pub(crate) struct NodeAcl(Vec<zk::Acl>);

impl NodeAcl {
    /// Returns the ACL that the address asks for, or else the builder's. `root` must have no chroot.
    pub(super) async fn choose(root: &zk::Client, config: &Config) -> Result<Self, Error> {
        Ok(Self(match option(config) {
            None => inherited(root, config).await?,
            Some(AclOption::Chroot) => of_chroot(root, config).await?,
            Some(AclOption::Creator) => zk::Acls::creator_all().to_vec(),
            Some(AclOption::Open) => zk::Acls::anyone_all().to_vec(),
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
}

/// Returns the choice of the address or else of the builder, or `None` if neither has made one.
fn option(config: &Config) -> Option<AclOption> {
    config.address.security.acl.or(match config.acl {
        Acl::Inherit => None,
        Acl::Open => Some(AclOption::Open),
        Acl::Creator => Some(AclOption::Creator),
    })
}

/// Returns the ACL of a protected chroot, or the open ACL if the chroot is open or missing.
async fn inherited(root: &zk::Client, config: &Config) -> Result<Vec<zk::Acl>, Error> {
    let chroot = config.address.chroot_node();
    let refuse = |obstacle: &str| {
        let reason = format!(
            "new nodes cannot get the ACL of the protected chroot \"{chroot}\", because {obstacle}. Check \
             whether the login ({}, SASL or a client certificate) is missing, wrong or outdated, or grant it \
             the permission. Otherwise add `acl=creator` to the address, which admits only this login, or \
             `acl=open`, which lets any client delete locks and job records",
            auth_name()
        );
        Error::refused(None, reason)
    };
    let lacks =
        |permission: &str| refuse(&format!("the {permission} permission on node \"{chroot}\" is missing"));

    let entries = match read_chroot(root, config).await {
        Ok(entries) if !is_open(&entries) => entries,
        Ok(_) | Err(zk::Error::NoNode) => return Ok(zk::Acls::anyone_all().to_vec()),
        Err(zk::Error::NoAuth) => return Err(lacks("READ")),
        Err(error) => return Err(request_failed(config, "READ", chroot, error)),
    };
    if is_masked(&entries) {
        return Err(refuse("the server masks its digests for a client without the ADMIN permission"));
    }

    match missing_permission(root, config, &entries).await? {
        Some(permission) => Err(lacks(permission)),
        None => Ok(entries),
    }
}

/// Returns a permission that this login would lack on its own nodes, if they had the chroot's ACL `entries`.
/// Without DELETE it could release no lock, and without WRITE it could not store the outcome of a job.
///
/// Only the server can match a login with an ACL, so this function sends a trial that changes nothing.
async fn missing_permission(
    root: &zk::Client,
    config: &Config,
    entries: &[zk::Acl],
) -> Result<Option<&'static str>, Error> {
    const STEPS: [&str; 3] = ["CREATE", "WRITE", "DELETE"];

    let node = format!("{}/_c_dry_run_{}", config.address.chroot(), Uuid::new_v4());
    let mut multi = root.new_multi_writer();
    // The last operation always fails, so the server applies none of them.
    multi
        .add_create(&node, &[], &zk::CreateMode::Persistent.with_acls(zk::Acls::new(entries)))
        .and_then(|()| multi.add_set_data(&node, &[], None))
        .and_then(|()| multi.add_delete(&node, None))
        .and_then(|()| multi.add_check_version(&node, -1))
        .map_err(|error| Error::backend(None, error))?;

    match multi.commit().await {
        Err(zk::MultiWriteError::OperationFailed { index, source: zk::Error::NoAuth }) => {
            Ok(STEPS.get(index).copied())
        }
        result => match result.map_err(zk::Error::from) {
            Err(error) if !is_lasting_refusal(&error) => Err(config.unavailable(Some(error))),
            // Other refusals, such as a full quota, say nothing about the ACL.
            _ => Ok(None),
        },
    }
}

async fn of_chroot(root: &zk::Client, config: &Config) -> Result<Vec<zk::Acl>, Error> {
    let chroot = config.address.chroot_node();
    match read_chroot(root, config).await {
        Ok(entries) if is_masked(&entries) => Err(Error::refused(
            None,
            format!(
                "acl=chroot cannot copy the ACL of \"{chroot}\", because the server masks its digests for a \
                 client without the ADMIN permission; check whether the login is wrong or outdated, or \
                 grant it ADMIN on that node"
            ),
        )),
        Ok(entries) => Ok(entries),
        Err(zk::Error::NoNode) => Err(Error::config(format!(
            "the chroot \"{chroot}\" does not exist, so acl=chroot has no ACL to copy; correct the address, \
             or create that node with the ACL that the locks should have"
        ))),
        Err(error) => Err(request_failed(config, "READ", chroot, error)),
    }
}

async fn read_chroot(root: &zk::Client, config: &Config) -> Result<Vec<zk::Acl>, zk::Error> {
    let chroot = config.address.chroot_node();
    // A follower may lag behind the leader, and the session would keep an outdated ACL.
    root.sync(chroot).await?;
    Ok(root.get_acl(chroot).await?.0)
}

fn is_masked(entries: &[zk::Acl]) -> bool {
    entries.iter().any(|entry| masked_user(entry).is_some())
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
