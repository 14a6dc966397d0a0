//! Asks the nodes of a Redis Cluster which node serves the slot of zklock's keys.
//!
//! The question is a command on a key in that slot, which a node either runs or redirects. Unlike
//! `CLUSTER SLOTS`, that needs no further rights.
//!
//! Once zklock is connected, a redirect ends the connection. If the connection followed redirects, a
//! promoted replica could grant a lock at once, and `ASK` would lead to a node that has only some of
//! the keys.

use redis::{ConnectionAddr, RedisError, RedisResult, cmd};

use crate::{
    error::{Cause, Error},
    store::redis::{
        address::{Address, named_by},
        errors::{IS_SENTINEL, is_redirect},
        node::Node,
        statements::ABSENT_KEY,
    },
};

/// The number of nodes that [`open_owner`] tries. Nodes can point at each other while they disagree
/// about the owner of a slot.
const MAX_HOPS: usize = 5;

/// Connects to `server`, and checks that it is a node of a cluster. A cluster has other key names than
/// a single server, so processes with a plain address would not see the locks.
pub(super) async fn open(address: &Address, server: &ConnectionAddr) -> Result<Node, Error> {
    let mut node = Node::open(address, server, &address.login).await?;
    match &*node.mode().await.map_err(|error| address.not_connected(server, error))? {
        "cluster" => Ok(node),
        "sentinel" => Err(address.unfit(format_args!("{server}: {IS_SENTINEL}"))),
        _ => Err(address
            .unfit(format_args!("{server} is not in cluster mode; remove `+cluster` from the address"))),
    }
}

/// Returns the address of the slot's owner according to `node`. A node that is giving the slot away
/// still owns it.
pub(super) async fn ask(address: &Address, node: &mut Node) -> Result<ConnectionAddr, Error> {
    match probe(address, node).await {
        Err(error) if error.code() != Some("ASK") => redirect(address, &node.server, error),
        _ => Ok(node.server.clone()),
    }
}

/// Connects to the slot's owner, starting at `server`. Redirects are followed because a listed host
/// name may lead to another node on each connection.
pub(super) async fn open_owner(address: &Address, mut server: ConnectionAddr) -> Result<Node, Error> {
    for _ in 0..MAX_HOPS {
        if let Some(error) = missing_host(address, &server) {
            return Err(error);
        }
        let mut node = open(address, &server).await?;
        let Err(error) = probe(address, &mut node).await else { return Ok(node) };
        if error.code() == Some("ASK") {
            let reason = "the slot of zklock's keys is being migrated; no locks are granted until the \
                          migration has finished";
            return Err(address.unavailable(Cause::answered(reason)));
        }
        server = redirect(address, &server, error)?;
    }
    Err(address.unavailable(Cause::answered("the nodes disagree about who serves the slot of zklock's keys")))
}

/// Returns an error if a redirect has named `server` with the host `?`. Such a redirect still counts as
/// a vote, because it shows that another node may have replaced the primary.
pub(super) fn missing_host(address: &Address, server: &ConnectionAddr) -> Option<Error> {
    let reason = "the cluster redirects to a node without a host name; set `cluster-announce-hostname` on \
                  every node, or set `cluster-preferred-endpoint-type` to `ip`";
    matches!(server, ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } if host == "?")
        .then(|| Error::cannot_connect(&address.to_string(), reason))
}

/// Runs a write that changes nothing. A read would not do, because a primary that is cut off still
/// answers reads under `cluster-allow-reads-when-down`.
async fn probe(address: &Address, node: &mut Node) -> RedisResult<()> {
    let key = address.key(ABSENT_KEY);
    match cmd("HDEL").arg((&key, "")).exec_async(&mut node.commands).await {
        // Listing the locks must work for a user who may only read, and while the server rejects writes.
        Err(error) if !is_redirect(&error) && error.code().is_some_and(|code| code != "CLUSTERDOWN") => {
            cmd("HLEN").arg(&key).exec_async(&mut node.commands).await
        }
        result => result,
    }
}

/// Returns the node to which `error` redirects, or the converted error if it is no redirect.
fn redirect(address: &Address, source: &ConnectionAddr, error: RedisError) -> Result<ConnectionAddr, Error> {
    let target = error.redirect_node().and_then(|(target, _)| target.rsplit_once(':'));
    let target = target.and_then(|(host, port)| Some(named_by(source, host, port.parse().ok()?)));
    target.ok_or_else(|| address.not_connected(source, error))
}
