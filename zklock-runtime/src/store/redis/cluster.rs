//! Finds the node of a Redis Cluster that serves the slot of zklock's keys.
//!
//! Later redirects end the connection, and the search starts again. The `redis` crate's cluster
//! client would follow them silently, so that a promoted replica could grant a lock at once. It
//! would also follow `ASK` to a node that has only some of the keys.

use std::{sync::Arc, time::Duration};

use redis::{ConnectionAddr, RedisError, cmd};
use tokio::{task::JoinSet, time::timeout};

use super::{
    address::{Address, named_by},
    errors::is_permanent,
    node::Node,
    statements::ABSENT_KEY,
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
};

/// The number of nodes that one search visits. Nodes can point at each other while they disagree
/// about the owner of a slot.
const MAX_HOPS: usize = 5;

/// Starts a search at each of the `seeds`, and returns the first connection to the slot's owner.
///
/// Once one search has failed, the others get `patience` to finish. A node that never answers
/// therefore does not hide the errors of the other nodes.
pub(super) async fn connect(
    address: &Arc<Address>,
    seeds: &[ConnectionAddr],
    patience: Duration,
) -> Result<Node, Error> {
    let mut searches = JoinSet::new();
    for seed in seeds {
        searches.spawn(follow_redirects(address.clone(), seed.clone()));
    }
    let (mut errors, mut until) = (Vec::new(), Tick::NEVER);
    while let Ok(Some(found)) = timeout(until.remaining(), searches.join_next()).await {
        match found.unwrap_or(Err(Error::Closed)) {
            Ok(node) => return Ok(node),
            Err(error) => errors.push(error),
        }
        until = until.min(Tick::now() + patience);
    }
    // Prefer an error that a setting causes. Otherwise take the last one, because a node that is
    // down fails sooner than a node that has something to report.
    Err(errors.into_iter().max_by_key(is_permanent).unwrap_or(Error::Closed))
}

async fn follow_redirects(address: Arc<Address>, mut server: ConnectionAddr) -> Result<Node, Error> {
    for _ in 0..MAX_HOPS {
        let mut node = Node::open(&address, &server, &address.login).await?;
        // A cluster has other key names than a single server. Using those names on a single server
        // would create locks that processes with a plain address do not see.
        if node.mode().await.map_err(|error| address.not_connected(&server, error))? != "cluster" {
            let reason = format!("{server} is not in cluster mode; remove `+cluster` from the address");
            return Err(address.unfit(reason));
        }
        let Err(error) = cmd("HLEN").arg(address.key(ABSENT_KEY)).exec_async(&mut node.commands).await else {
            return Ok(node);
        };
        if error.code() == Some("ASK") {
            let reason = "the slot of zklock's keys is being migrated; no locks are granted until the \
                          migration has finished";
            return Err(address.unavailable(Cause::answered(reason)));
        }
        server = redirect(&server, &error).ok_or_else(|| address.not_connected(&server, error))?;
    }
    Err(address.unavailable(Cause::answered("the nodes disagree about who serves the slot of zklock's keys")))
}

fn redirect(source: &ConnectionAddr, error: &RedisError) -> Option<ConnectionAddr> {
    let (host, port) = error.redirect_node()?.0.rsplit_once(':')?;
    Some(named_by(source, host, port.parse().ok()?))
}
