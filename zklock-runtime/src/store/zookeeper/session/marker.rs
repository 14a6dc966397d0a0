//! The session marker, an ephemeral node that each session creates before it takes any lock.
//!
//! Heartbeats check the marker to prove a quorum, and the oldest marker shows which fencing tokens
//! may still be in use.

use uuid::Uuid;
use zookeeper_client as zk;

use super::{Session, ensemble::IdNode};
use crate::{
    error::Error,
    store::zookeeper::{acl::NodeAcl, config::Config, errors::is_lasting_refusal},
};

/// Creates the session marker under the node that stores the ensemble id. Returns the session's id,
/// and the marker's path unless we may not create one.
pub(crate) async fn create(
    root: &zk::Client,
    config: &Config,
    acl: &NodeAcl,
    id_node: &IdNode,
) -> Result<(i64, Option<String>), Error> {
    let marker = format!("{}/session-{}", id_node.node, Uuid::new_v4());

    // The sweep of any service must be able to read when the marker was created.
    let acl = acl.with_anyone(zk::Permission::READ);
    let options = zk::CreateMode::Ephemeral.with_acls(acl.acls());

    match root.create(&marker, b"", &options).await {
        Ok((stat, _)) => Ok((stat.ephemeral_owner, Some(marker))),
        // Another client created the parent with an ACL that forbids children. Continue without a
        // marker.
        Err(error) if is_lasting_refusal(&error) => Ok((root.session_id().0, None)),
        Err(zk::Error::UnexpectedErrorCode(EPHEMERAL_ON_LOCAL_SESSION)) => Err(local_sessions()),
        Err(error) => Err(config.unavailable(Some(error))),
    }
}

/// ZooKeeper's error code for an ephemeral node in a local session. The client library has no
/// variant for it.
pub(crate) const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;

pub(crate) fn local_sessions() -> Error {
    Error::config(
        "the ZooKeeper servers use local sessions, which cannot hold a lock; set \
         `localSessionsUpgradingEnabled=true` on all of them, or `localSessionsEnabled=false`",
    )
}

impl Session {
    /// Proves that a quorum of servers is reachable, by committing a multi that only checks that a node
    /// exists. It tries the session's marker first, then any of its nodes, and then the id node. If no
    /// check succeeds, it sends a `sync` and returns `false`, because a `sync` does not prove a quorum.
    ///
    /// In ZooKeeper 3.8.0, neither `ProposalRequestProcessor` nor `Leader.processSync` makes a proposal
    /// for a `sync`. See also "Consistency Guarantees" in "ZooKeeper Internals".
    /// `a_holder_on_an_isolated_leader_stops_before_the_next_grant` in
    /// `store/zookeeper/tests/ensemble.rs` tests this.
    pub(crate) async fn check_quorum(&self, client: &zk::Client) -> Result<bool, zk::Error> {
        let root = client.clone().chroot("/").unwrap_or_else(|client| client);

        // Fall back to other nodes, because the marker may never have been created, or may have been
        // deleted.
        let marker = self.marker.as_deref();
        let node = self.any_node();
        for (client, node) in [(&root, marker), (client, node.as_deref()), (&root, Some(&self.id_node.node))]
        {
            let Some(node) = node else { continue };
            match check(client, node).await {
                Ok(()) => return Ok(true),
                // A refusal proves no quorum, because one server can refuse on its own
                // (`enableEagerACLCheck`).
                Err(error) if is_lasting_refusal(&error) => {}
                Err(error) => return Err(error),
            }
        }

        client.sync("/").await.map(|()| false)
    }
}

async fn check(client: &zk::Client, node: &str) -> Result<(), zk::Error> {
    let mut writer = client.new_multi_writer();
    writer.add_check_version(node, -1)?;
    writer.commit().await.map(drop).map_err(zk::Error::from)
}

/// Returns a lower bound for the fencing tokens that any process may still use. Each session
/// creates a marker node before it takes any lock, so the zxid of the oldest marker is such a
/// bound.
///
/// Returns `None` unless every client may create a marker, because a session without one would be
/// missed. Also returns `None` if the servers support TTL nodes, whose tokens outlive their
/// sessions, and if the id is a copy or was replaced, because older markers are then out of sight.
pub(crate) async fn in_use(client: zk::Client, id_node: &IdNode) -> Option<crate::store::InUse> {
    let root = client.chroot("/").ok()?;
    let IdNode { ensemble, ref node, .. } = *id_node;

    // Probe for TTL support. The probe's parent does not exist, so no node is ever created.
    let probe = zk::CreateMode::Persistent
        .with_acls(zk::Acls::anyone_all())
        .with_ttl(std::time::Duration::from_secs(1));
    root.create(&format!("{node}/none/probe"), b"", &probe)
        .await
        .err()
        .filter(|error| *error == zk::Error::Unimplemented)?;

    root.sync(node).await.ok()?;
    let (acls, _) = root.get_acl(node).await.ok()?;
    let admits_all = crate::store::zookeeper::acl::grants_anyone(&acls, zk::Permission::CREATE);
    if !admits_all || id_node.is_copy || super::ensemble::get(&root, node).await != Ok(ensemble) {
        return None;
    }

    let mut created = Vec::new();
    for child in root.list_children(node).await.ok()?.iter().filter(|child| child.starts_with("session-")) {
        created.extend(root.check_stat(&format!("{node}/{child}")).await.ok()?.map(|stat| stat.czxid));
    }

    let lowest = crate::token::FencingToken::new(ensemble, created.into_iter().min()?.cast_unsigned(), 0, 0);
    Some(crate::store::InUse { ensemble, paths: Vec::new(), tokens_from: Some(lowest) })
}
