//! The connections for the checks of `zklock doctor`.

use std::{fmt, sync::Arc, time::Duration};

use redis::{ConnectionAddr, aio::MultiplexedConnection};

use super::{
    address::{self, Topology, named_by},
    admin,
    connection::Connection,
    node::Node,
};
use crate::error::Error;

/// There is no session, so this timeout only makes a sentinel or node count as silent after 5 s.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Reaches the servers of a Redis address in the same way as the store does. Dropping the probe closes
/// all connections that it has returned.
pub struct RedisProbe {
    /// The text with which all key names start.
    pub namespace: String,
    /// The database number.
    pub database: i64,
    /// The name under which the sentinels know the primary, if the address lists sentinels.
    pub master: Option<String>,
    /// The listed sentinels or cluster nodes. The list is empty for a single server.
    pub listed: Vec<ConnectionAddr>,
    primary: Connection,
    /// The other servers that have been reached.
    others: Vec<Node>,
}

impl RedisProbe {
    /// Connects to the server that stores the locks of `url`.
    pub async fn connect(url: &str) -> Result<(Self, MultiplexedConnection), Error> {
        let address = address::parse(url).map_err(Error::config)?;
        let address = Arc::new(address);
        let primary = admin::open(&address, SESSION_TIMEOUT).await?;
        let master = match &address.topology {
            Topology::Sentinel { master, .. } => Some(master.clone()),
            _ => None,
        };

        let namespace = address.namespace.clone();
        let database = address.login.db();
        let listed = address.listed().to_vec();
        let commands = primary.node.commands.clone();
        Ok((Self { namespace, database, master, listed, primary, others: Vec::new() }, commands))
    }

    /// Describes each listed server that fails, is silent or names another primary.
    pub async fn dissenters(&mut self) -> Vec<String> {
        let Some(quorum) = &mut self.primary.quorum else { return Vec::new() };
        quorum.dissenters().await
    }

    /// Connects to the listed server with this index. The caller limits the time.
    pub async fn open_listed(&mut self, index: usize) -> Result<MultiplexedConnection, Error> {
        let address = &self.primary.address;
        let node = Node::open(address, &self.listed[index], address.listed_login()).await?;
        Ok(self.keep(node))
    }

    /// Connects to a replica as if it had become the primary. The caller limits the time.
    pub async fn open_replica(&mut self, host: &str, port: u16) -> Result<MultiplexedConnection, Error> {
        let server = named_by(&self.primary.node.server, host, port);
        let node = Node::open(&self.primary.address, &server, &self.primary.address.login).await?;
        Ok(self.keep(node))
    }

    fn keep(&mut self, node: Node) -> MultiplexedConnection {
        let commands = node.commands.clone();
        self.others.push(node);
        commands
    }
}

impl fmt::Debug for RedisProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisProbe({})", self.primary.address)
    }
}
