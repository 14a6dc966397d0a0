use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::OnceCell;

use super::Redis;
use crate::certificates::Certificates;
use crate::error::Error;
use crate::port::Port;

/// The first and the last slot of each primary.
const SLOTS: [(u16, u16); 3] = [(0, 5460), (5461, 10922), (10923, 16383)];

/// A Redis Cluster of three primaries, to which replicas can be added.
///
/// The nodes wait a minute before they consider another node dead, so that a busy machine causes no
/// failover. Call [`detect_failures`](Self::detect_failures) to make them notice a killed node.
#[derive(Debug)]
pub struct RedisCluster {
    /// The three nodes that start as primaries, followed by the replicas.
    pub nodes: Vec<Redis>,
    last_store: AtomicU32,
    /// The certificates of the nodes, if the cluster uses TLS.
    pub certificates: Option<Certificates>,
}

impl RedisCluster {
    /// Starts the primaries, and waits until they serve all slots.
    pub async fn start() -> Result<Self, Error> {
        Self::start_with(None).await
    }

    /// Starts primaries that also [accept TLS](Redis::start_with_tls_port). They redirect TLS clients
    /// to 127.0.0.1, which their certificate does not list.
    pub async fn start_with_tls() -> Result<Self, Error> {
        Self::start_with(Some(Certificates::create()?)).await
    }

    async fn start_with(certificates: Option<Certificates>) -> Result<Self, Error> {
        let mut cluster = Self { nodes: Vec::new(), last_store: AtomicU32::new(0), certificates };
        for (index, (first, last)) in SLOTS.into_iter().enumerate() {
            let node = cluster.start_node().await?;
            node.command(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1))?;
            node.command(&format!("CLUSTER ADDSLOTSRANGE {first} {last}"))?;
            cluster.join(node)?;
        }
        for node in &cluster.nodes {
            node.wait_for("CLUSTER INFO", "cluster_state:ok").await?;
        }
        Ok(cluster)
    }

    /// Returns the cluster that all tests of this process share.
    pub async fn shared() -> Result<&'static Self, Error> {
        static SHARED: OnceCell<RedisCluster> = OnceCell::const_new();
        SHARED.get_or_try_init(Self::start).await
    }

    /// Adds a replica of the node with the index `primary` to the end of [`nodes`](Self::nodes), and
    /// waits until the replica can take over.
    pub async fn add_replica(&mut self, primary: usize) -> Result<(), Error> {
        let (replica, primary_id) = (self.nodes.len(), self.nodes[primary].command("CLUSTER MYID")?);
        self.join(self.start_node().await?)?;
        let node = &self.nodes[replica];
        node.wait_for("CLUSTER INFO", "cluster_state:ok").await?;
        node.command(&format!("CLUSTER REPLICATE {primary_id}"))?;
        node.wait_for("INFO replication", "master_link_status:up").await?;
        for node in &self.nodes {
            node.wait_for("CLUSTER NODES", &format!("slave {primary_id}")).await?;
        }
        Ok(())
    }

    /// Introduces `node` and all other nodes to each other, which is quicker than gossip.
    fn join(&mut self, node: Redis) -> Result<(), Error> {
        for other in &self.nodes {
            let port = other.tls_port();
            let bus = other.bus.as_ref().map_or(0, Port::number);
            node.command(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}"))?;
        }
        self.nodes.push(node);
        Ok(())
    }

    async fn start_node(&self) -> Result<Redis, Error> {
        // A validity factor of 0 lets a replica take over however long it has been disconnected.
        let settings = ["--cluster-node-timeout", "60000", "--cluster-replica-validity-factor", "0"];
        // Jobs need `appendonly` on a primary without a replica.
        let settings = [&settings[..], &["--appendonly", "yes"]].concat();
        Redis::start_cluster_node(self.certificates.as_ref(), &settings).await
    }

    /// Returns a URL that lists the three first primaries.
    pub fn url(&self) -> String {
        let hosts: Vec<_> = self.nodes[..3].iter().map(|node| format!("127.0.0.1:{}", node.port())).collect();
        format!("redis+cluster://{}", hosts.join(","))
    }

    /// Returns a URL with a [backdated](Redis::backdate) prefix that no other caller receives.
    pub fn new_store(&self) -> Result<String, Error> {
        let prefix = format!("store{}", self.last_store.fetch_add(1, Ordering::Relaxed));
        let namespace = format!("{{{prefix}:zklock}}:");
        self.nodes[self.locate(&namespace)?.1].backdate_keys("0", &namespace)?;
        Ok(format!("{}?prefix={prefix}", self.url()))
    }

    /// Returns the slot of `key`, and the index of the node that had the slot at the start.
    pub fn locate(&self, key: &str) -> Result<(u16, usize), Error> {
        let asked = format!("CLUSTER KEYSLOT {key}");
        let answer = self.nodes[0].command(&asked)?;
        let slot: u16 = answer.parse().map_err(|_| Error::Answer { asked, answer })?;
        Ok((slot, SLOTS.iter().take_while(|(_, last)| *last < slot).count()))
    }

    /// Makes the three first nodes consider another node dead after two seconds without an answer.
    pub fn detect_failures(&self) -> Result<(), Error> {
        self.nodes[..3]
            .iter()
            .try_for_each(|node| node.command("CONFIG SET cluster-node-timeout 2000").map(drop))
    }

    /// Makes the node with the index `node` forget all others, so that it does not learn of a failover.
    /// To clients, the node looks like a primary that is cut off from its cluster. It reports that the
    /// cluster is down, unless its `cluster-require-full-coverage` is `no`.
    pub fn isolate(&self, node: usize) -> Result<(), Error> {
        let isolated = &self.nodes[node];
        let mut commands = Vec::new();
        for other in self.nodes.iter().filter(|other| other.port() != isolated.port()) {
            commands.push(format!("CLUSTER FORGET {}", other.command("CLUSTER MYID")?));
        }
        // In Redis 8, a node passes each `FORGET` on to the nodes that it still knows. If it sent a
        // heartbeat between two of these commands, the rest of the cluster would fall apart too.
        isolated.run_atomically(&commands)
    }

    /// Waits until all nodes except `old` know that `new` serves the slots which `old` had at the start.
    pub async fn wait_for_takeover(&self, old: usize, new: usize) -> Result<(), Error> {
        // `CLUSTER SLOTS` lists the primary directly after its range.
        let (first, last) = SLOTS[old];
        let expected = format!("{first}\n{last}\n127.0.0.1\n{}\n", self.nodes[new].port());
        for node in self.nodes.iter().filter(|node| node.port() != self.nodes[old].port()) {
            node.wait_for("CLUSTER SLOTS", &expected).await?;
            node.wait_for("CLUSTER INFO", "cluster_state:ok").await?;
        }
        Ok(())
    }
}
