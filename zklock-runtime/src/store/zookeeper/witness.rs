//! Which session a connection is in.
//!
//! When a connection is made again the server may give it another session, and the library does not say so: its own
//! record of the id is that of the first connection. Heartbeats that are answered then say nothing of the session
//! that has our nodes. So the first session makes an ephemeral node, its witness, that no other one can have, and
//! each new connection is asked for it.
//!
//! Asking for just any node that we know of would not do: some may have been made in the new session already.

use std::sync::Arc;

use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    answer::{Kind, kind},
    config::Config,
    ensemble::Home,
};
use crate::error::Error;

/// The session that a client is in, for certain if it has a witness.
#[derive(Debug)]
pub(super) struct Identity {
    /// The session's number.
    pub(super) id: i64,
    /// As seen from the root; `None` where none may be made.
    witness: Option<String>,
}

/// Makes the witness, below the node that has the id of the ensemble.
pub(super) async fn call(root: &zk::Client, config: &Config, home: &Home) -> Result<Identity, Error> {
    let witness = format!("{}/session-{}", home.node, Uuid::new_v4());
    let options = zk::CreateMode::Ephemeral.with_acls(config.acl.acls());
    match root.create(&witness, b"", &options).await {
        Ok((stat, _)) => Ok(Identity { id: stat.ephemeral_owner, witness: Some(witness) }),
        // Somebody else made the node above it, and let nobody create there.
        Err(error) if kind(&error) == Kind::Refusal && error != zk::Error::Throttled => {
            Ok(Identity { id: root.session_id().0, witness: None })
        }
        Err(zk::Error::UnexpectedErrorCode(EPHEMERAL_ON_LOCAL_SESSION)) => Err(Error::Config {
            reason: "the lock servers give sessions that cannot hold a lock (`localSessionsEnabled`): set \
                     `localSessionsUpgradingEnabled=true` on all of them, or `localSessionsEnabled=false`"
                .into(),
        }),
        Err(error) => Err(config.unavailable(Some(error))),
    }
}

/// ZooKeeper's own name for it. The client library does not know it.
const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;

/// Whether the connection is to the session that it was to at first. What cannot be told counts as a change: that
/// costs the holds, and the other would cost what they guard.
pub(super) async fn is_same(identity: &Identity, client: &zk::Client) -> Result<bool, zk::Error> {
    let root = client.clone().chroot("/").unwrap_or_else(|client| client);
    match owner(identity, &root).await {
        Ok(owner) => Ok(proves(identity.id, owner)),
        // Before 3.6 a server does not know the question.
        Err(zk::Error::Unimplemented) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Has a majority of the servers commit a transaction that changes nothing: a check whether the witness or `node` stands.
/// False: one server has answered, and that says nothing of the others.
pub(super) async fn is_majority(
    identity: &Identity,
    node: Option<Arc<str>>,
    client: &zk::Client,
) -> Result<bool, zk::Error> {
    let root = client.clone().chroot("/").unwrap_or_else(|client| client);
    // The witness may be missing, or deleted by somebody.
    let witness = identity.witness.as_deref();
    for (client, node) in [(&root, witness), (client, node.as_deref())] {
        let Some(node) = node else { continue };
        match check(client, node).await {
            Ok(()) => return Ok(true),
            // A server may refuse without asking the others (`enableEagerACLCheck`).
            Err(error) if kind(&error) == Kind::Refusal => {}
            Err(error) => return Err(error),
        }
    }
    client.sync("/").await.map(|()| false)
}

async fn check(client: &zk::Client, node: &str) -> Result<(), zk::Error> {
    let mut writer = client.new_multi_writer();
    writer.add_check_version(node, -1)?;
    writer.commit().await.map(drop).map_err(|error| match error {
        zk::MultiWriteError::RequestFailed { source }
        | zk::MultiWriteError::OperationFailed { source, .. } => source,
    })
}

/// Who owns a node that the server says is this connection's; `None` if it has none.
async fn owner(identity: &Identity, root: &zk::Client) -> Result<Option<i64>, zk::Error> {
    if let Some(witness) = &identity.witness
        && root.list_ephemerals(witness).await?.contains(witness)
    {
        return Ok(Some(identity.id));
    }
    // There is none, or somebody deleted it; any other node tells as well whose it is, and so whose the connection is.
    for path in root.list_ephemerals("/").await? {
        if let Some(stat) = root.check_stat(&path).await? {
            return Ok(Some(stat.ephemeral_owner));
        }
    }
    Ok(None)
}

/// Whether a connection is in the session `id`, going by the owner of one node that the server lists as this
/// connection's own. Without such a node nothing is proven.
pub(super) fn proves(id: i64, owner: Option<i64>) -> bool {
    owner == Some(id)
}

/// A witness is older than all tokens of its session, so the oldest witness bounds the tokens in use. `None` unless anybody may
/// create one: a session without a witness would be missed. Also `None` on servers with TTL nodes: those locks keep their
/// tokens beyond their sessions.
#[cfg(feature = "sqlx")]
pub(super) async fn in_use(client: zk::Client, home: &Home) -> Option<crate::store::InUse> {
    let root = client.chroot("/").ok()?;
    let Home { ensemble, ref node } = *home;
    // Its parent is missing, so it is never created.
    let probe = zk::CreateMode::Persistent
        .with_acls(zk::Acls::anyone_all())
        .with_ttl(std::time::Duration::from_secs(1));
    root.create(&format!("{node}/none/probe"), b"", &probe)
        .await
        .err()
        .filter(|error| *error == zk::Error::Unimplemented)?;
    root.sync(node).await.ok()?;
    let (acls, _) = root.get_acl(node).await.ok()?;
    acls.iter().find(|acl| acl.scheme() == "world" && acl.permission().has(zk::Permission::CREATE))?;
    let mut created = Vec::new();
    for child in root.list_children(node).await.ok()?.iter().filter(|child| child.starts_with("session-")) {
        created.extend(root.check_stat(&format!("{node}/{child}")).await.ok()?.map(|stat| stat.czxid));
    }
    let lowest = crate::token::FencingToken::new(ensemble, created.into_iter().min()?.cast_unsigned(), 0, 0);
    Some(crate::store::InUse { ensemble, paths: Vec::new(), tokens_from: Some(lowest) })
}
