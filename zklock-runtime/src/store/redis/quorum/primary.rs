//! One answer to the question which server is the primary.

use std::fmt::{self, Display};

use redis::{ConnectionAddr, cmd};

use crate::store::redis::node::{Node, look_up};

/// A server, for the time from one failover to the next.
///
/// One server has many addresses. Sentinels may call it by its host name or by its IP address, and a
/// cluster's redirects may use another address than the one under which the node is listed.
#[derive(Clone)]
pub(super) struct Primary {
    pub(super) server: ConnectionAddr,
    /// The sentinels' `config-epoch`, which starts at 0 and increases with every failover. Sentinel
    /// can fail back to a server that never learned of its demotion, and only the epoch shows that.
    pub(super) epoch: Option<u64>,
    /// `server` and its IP addresses, each as `host:port`.
    addresses: Vec<String>,
    /// The addresses that a cluster node reports for itself. They may be private to its machine, so
    /// two nodes that report the same address need not be the same node.
    own_addresses: Vec<String>,
}

impl Primary {
    /// Describes a server that another server has named. If its host name cannot be resolved, only
    /// answers with the same name agree with this one.
    pub(super) async fn resolve(server: ConnectionAddr, epoch: Option<u64>) -> Self {
        let mut addresses = vec![normalize(&server)];
        if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } = &server {
            addresses.extend(look_up(host, *port).await.into_iter().flatten().map(normalize));
        }
        Self { server, epoch, addresses, own_addresses: Vec::new() }
    }

    /// Describes a cluster node that has claimed the slot.
    pub(super) async fn of_node(node: &Node) -> Self {
        // The user may lack the right to either command, so errors are ignored.
        let ask = async |command, subcommand| {
            cmd(command).arg(subcommand).query_async::<String>(&mut node.commands.clone()).await
        };
        let (client, nodes) = tokio::join!(ask("CLIENT", "INFO"), ask("CLUSTER", "NODES"));
        let own_addresses = own_addresses(&client.unwrap_or_default(), &nodes.unwrap_or_default());
        let addresses = node.peer.iter().map(normalize).chain([normalize(&node.server)]).collect();
        Self { server: node.server.clone(), epoch: None, addresses, own_addresses }
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        let overlap =
            |ours: &[String], theirs: &[String]| ours.iter().any(|address| theirs.contains(address));
        self.epoch == other.epoch
            && (overlap(&self.addresses, &other.addresses)
                || overlap(&self.addresses, &other.own_addresses)
                || overlap(&self.own_addresses, &other.addresses))
    }
}

impl Display for Primary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.server)?;
        self.epoch.map_or(Ok(()), |epoch| write!(f, " in epoch {epoch}"))
    }
}

/// Returns the node's side of the socket from the reply to `CLIENT INFO`, and its announced IP address
/// and host name from the reply to `CLUSTER NODES`.
fn own_addresses(client: &str, nodes: &str) -> Vec<String> {
    let local = client.split_whitespace().filter_map(|field| field.strip_prefix("laddr="));
    let mut addresses: Vec<_> = local.map(normalize).collect();
    // The node's own line starts with `<id> <ip>:<port>@<bus port>[,<host name>[,..]] myself`.
    let own = nodes.lines().find_map(|line| line.split_once(" myself")?.0.split_once(' ')?.1.split_once('@'));
    if let Some((announced, rest)) = own {
        let port = announced.rsplit(':').next().unwrap_or_default();
        addresses.push(normalize(announced));
        addresses.extend(rest.split(',').nth(1).map(|host| normalize(format!("{host}:{port}"))));
    }
    addresses
}

fn normalize(address: impl Display) -> String {
    address.to_string().replace(['[', ']'], "").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    impl Primary {
        pub(in crate::store::redis::quorum) fn at(host: &str) -> Self {
            let server = ConnectionAddr::Tcp(host.to_owned(), 1);
            Self { addresses: vec![normalize(&server)], server, epoch: None, own_addresses: Vec::new() }
        }
    }

    #[test]
    fn a_node_is_known_by_its_own_addresses_but_two_nodes_may_share_one() {
        let nodes = "1f 10.0.0.9:1@2 master - 0\n2e 10.0.0.1:1@2,Node.example,shard-id=3 myself,master - 0\n";
        let own_addresses = own_addresses("id=4 addr=[::2]:9 laddr=[::1]:1 fd=8", nodes);
        let node = Primary { own_addresses: own_addresses.clone(), ..Primary::at("listed") };
        for host in ["listed", "::1", "10.0.0.1", "node.example"] {
            assert!(node.is_same_as(&Primary::at(host)) && Primary::at(host).is_same_as(&node), "{host}");
        }
        assert!(!node.is_same_as(&Primary::at("10.0.0.9")));
        assert!(!node.is_same_as(&Primary { own_addresses, ..Primary::at("other") }));
        assert!(!node.is_same_as(&Primary { epoch: Some(1), ..node.clone() }));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_lines_of_other_nodes_add_no_address(others in "([a-f0-9:@,. \n]|master|é){0,40}", port: u16) {
            let nodes = format!("{others}\nab host:{port}@1 myself,master\n{others}");
            prop_assert_eq!(own_addresses(&others, &nodes), [format!("host:{port}")]);
        }
    }
}
