//! Resolves the servers of an address, and connects to one of them.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use tokio::{task::JoinSet, time::timeout};
use zookeeper_client as zk;

use super::{io::Tasks, pause::PauseSwitch};
use crate::{
    error::Error,
    store::zookeeper::{address::Address, config::Config},
};

/// The time limit for DNS lookups. The client library resolves any remaining names itself.
const LOOK_UP: Duration = Duration::from_secs(1);

/// Returns `host:port` for each server, plus each IP address of a host name that has several.
pub(crate) async fn servers(address: &Address) -> Vec<String> {
    servers_by(address, |name| name.to_socket_addrs().map(Iterator::collect).unwrap_or_default()).await
}

/// Like [`servers`], but resolves each `host:port` with `resolve`, which may block.
pub(crate) async fn servers_by(
    address: &Address,
    resolve: impl Fn(&str) -> Vec<SocketAddr> + Copy + Send + 'static,
) -> Vec<String> {
    let mut lookups = JoinSet::new();
    for name in address.servers().split(',').filter(|server| server.parse::<SocketAddr>().is_err()) {
        let name = name.to_owned();
        lookups.spawn_blocking(move || {
            let found = resolve(&name);
            (name, found)
        });
    }
    let mut found = Vec::new();
    let _ = timeout(LOOK_UP, async {
        while let Some(lookup) = lookups.join_next().await {
            found.extend(lookup.ok());
        }
    })
    .await;
    with_all_addresses(address, &found)
}

/// Returns the configured servers, plus one entry for each IP address of a host name that has
/// several.
///
/// The ZooKeeper client tries all addresses of a name under one time limit, always in the same
/// order. If the first address did not respond, it would never reach the others. The name itself
/// stays in the list, because it may resolve differently at the next reconnect.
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

/// Opens a session on one of `servers`, trying each server once. The caller retries. `pause_switch`
/// controls the library's task for this session.
pub(crate) async fn connect(
    config: &Config,
    tasks: &Tasks,
    pause_switch: &Arc<PauseSwitch>,
    servers: &[String],
) -> Result<zk::Client, Error> {
    // Disable the ZooKeeper client's own retries. The session's first lease is counted from before
    // this call, so time spent on retries would shorten it. Without retries, the client tries each
    // server at most once.
    let mut connector =
        zk::Client::connector().with_session_timeout(config.session_timeout).with_fail_eagerly();
    for (scheme, auth) in &config.auth {
        connector = connector.with_auth(scheme, auth);
    }
    let servers = servers.join(",");
    let client = tasks.connect(pause_switch, async move { connector.connect(&servers).await }).await;
    // `None` means that the client library panicked.
    client.ok_or_else(|| config.unavailable(None))?.map_err(|error| match error {
        zk::Error::AuthFailed => Error::Refused {
            path: None,
            reason: "ZooKeeper rejected the credentials (`auth`); check the scheme and the password".into(),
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
