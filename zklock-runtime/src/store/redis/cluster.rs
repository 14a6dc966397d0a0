//! Finds the node of a Redis Cluster that serves the slot of zklock's keys.
//!
//! Later redirects end the connection, and the search starts again. If the connection followed
//! them, a promoted replica could grant a lock at once, and `ASK` would lead to a node that has only
//! some of the keys.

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

/// The number of nodes that one search asks. Nodes can point at each other while they disagree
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
        let (address, seed) = (address.clone(), seed.clone());
        searches.spawn(async move {
            match Node::open(&address, &seed, &address.login).await {
                Ok(node) => follow_redirects(&address, node).await.map_err(|error| (true, error)),
                Err(error) => Err((false, error)),
            }
        });
    }
    let (mut errors, mut until) = (Vec::new(), Tick::NEVER);
    while let Ok(Some(found)) = timeout(until.remaining(), searches.join_next()).await {
        match found.unwrap_or(Err((false, Error::Closed))) {
            Ok(node) => return Ok(node),
            Err((has_logged_in, error)) => errors.push((has_logged_in, error)),
        }
        until = until.min(Tick::now() + patience);
    }
    // Prefer a search whose first node accepted the login. Each node has its own users, and one node
    // without our user must not make an outage look permanent. Next, prefer an error that a setting
    // causes. Otherwise take the last error, because a node that is down fails sooner than a node
    // that has something to report.
    let best = errors.into_iter().max_by_key(|(has_logged_in, error)| (*has_logged_in, is_permanent(error)));
    Err(best.map_or(Error::Closed, |(_, error)| error))
}

async fn follow_redirects(address: &Address, mut node: Node) -> Result<Node, Error> {
    for _ in 0..MAX_HOPS {
        let server = node.server.clone();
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
        let next = redirect(&server, &error).ok_or_else(|| address.not_connected(&server, error))?;
        node = Node::open(address, &next, &address.login).await?;
    }
    Err(address.unavailable(Cause::answered("the nodes disagree about who serves the slot of zklock's keys")))
}

fn redirect(source: &ConnectionAddr, error: &RedisError) -> Option<ConnectionAddr> {
    let (host, port) = error.redirect_node()?.0.rsplit_once(':')?;
    Some(named_by(source, host, port.parse().ok()?))
}
