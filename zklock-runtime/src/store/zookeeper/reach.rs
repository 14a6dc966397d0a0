//! The servers that an address leads to.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use tokio::{task::JoinSet, time::timeout};
use zookeeper_client as zk;

use super::{address::Address, config::Config, io::Tasks, valve::Valve};
use crate::error::Error;

/// How long names are looked up. A name without an answer is left to the client library, which looks again.
const LOOK_UP: Duration = Duration::from_secs(1);

/// `host:port` of each server, and each address of a name that has several.
pub(super) async fn servers(address: &Address) -> Vec<String> {
    servers_by(address, |name| name.to_socket_addrs().map(Iterator::collect).unwrap_or_default()).await
}

/// The same, with the addresses that `resolve` finds for a `host:port`. It may block.
pub(super) async fn servers_by(
    address: &Address,
    resolve: impl Fn(&str) -> Vec<SocketAddr> + Copy + Send + 'static,
) -> Vec<String> {
    let mut looks = JoinSet::new();
    for name in address.servers().split(',').filter(|server| server.parse::<SocketAddr>().is_err()) {
        let name = name.to_owned();
        looks.spawn_blocking(move || {
            let found = resolve(&name);
            (name, found)
        });
    }
    let mut found = Vec::new();
    let _ = timeout(LOOK_UP, async {
        while let Some(look) = looks.join_next().await {
            found.extend(look.ok());
        }
    })
    .await;
    with_all_addresses(address, &found)
}

/// The client library tries the addresses of one name in turn under one time limit, and begins with the first one each time: where
/// that one is silent, it never comes to the next. So each is named as a server of its own. The name stays in the list: it may
/// have other addresses by the next reconnect.
fn with_all_addresses(address: &Address, found: &[(String, Vec<SocketAddr>)]) -> Vec<String> {
    let mut servers: Vec<_> = address.servers().split(',').map(str::to_owned).collect();
    for (_, addresses) in found.iter().filter(|(_, addresses)| addresses.len() > 1) {
        for address in addresses.iter().map(ToString::to_string) {
            if !servers.contains(&address) {
                servers.push(address);
            }
        }
    }
    servers
}

/// Opens a session on one of `servers`, which `valve` can stop. One pass over all of them: whoever calls tries again.
pub(super) async fn connect(
    config: &Config,
    tasks: &Tasks,
    valve: &Arc<Valve>,
    servers: &[String],
) -> Result<zk::Client, Error> {
    // Were it tried again in here, the session could be as old as all the tries together; as it is, it can be as old as one pass
    // over silent servers.
    let mut connector =
        zk::Client::connector().with_session_timeout(config.session_timeout).with_fail_eagerly();
    for (scheme, auth) in &config.auth {
        connector = connector.with_auth(scheme, auth);
    }
    let servers = servers.join(",");
    let client = tasks.connect(valve, async move { connector.connect(&servers).await }).await;
    // None: the library has panicked.
    client.ok_or_else(|| config.unavailable(None))?.map_err(|error| match error {
        zk::Error::AuthFailed => Error::Refused {
            path: None,
            reason: "the credentials (`auth`) were not taken; check scheme and password".into(),
        },
        zk::Error::BadArguments(reason) => Error::Config { reason: (*reason).to_string() },
        error => config.unavailable(Some(error)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_of_a_name_is_a_server_of_its_own() {
        let address = Address::parse("zk://one:1,many:2,127.0.0.1:3/x").unwrap();
        let addresses = |of: &[&str]| of.iter().map(|address| address.parse().unwrap()).collect();
        let found = [
            ("one:1".to_owned(), addresses(&["127.0.0.4:1"])),
            ("many:2".to_owned(), addresses(&["127.0.0.5:2", "[::1]:2"])),
        ];
        assert_eq!(
            with_all_addresses(&address, &found),
            ["one:1", "many:2", "127.0.0.1:3", "127.0.0.5:2", "[::1]:2"]
        );
        assert_eq!(with_all_addresses(&address, &[]), ["one:1", "many:2", "127.0.0.1:3"]);
    }

    #[tokio::test]
    async fn what_is_an_address_already_is_not_looked_up() {
        let address = Address::parse("zk://127.0.0.1:1,127.0.0.2").unwrap();
        assert_eq!(servers(&address).await, ["127.0.0.1:1", "127.0.0.2:2181"]);
    }
}
