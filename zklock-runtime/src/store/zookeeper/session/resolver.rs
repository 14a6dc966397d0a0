//! Resolves the host names of an address.

use std::{
    collections::{BTreeSet, HashMap},
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use tokio::{task::JoinSet, time::timeout};

use crate::{store::zookeeper::address::Address, sync::Mutex};

/// How long to wait for DNS while no IP address is known.
const FIRST_LOOKUP: Duration = Duration::from_secs(1);
/// How long to wait for DNS otherwise. A later reply is used by the next attempt to connect.
const LATER_LOOKUP: Duration = Duration::from_millis(250);

/// Resolves host names, and remembers the latest results for an outage of DNS.
#[derive(Clone, Debug)]
pub(crate) struct Resolver {
    /// Resolves one `host:port`, and may block.
    look_up: fn(&str) -> Vec<SocketAddr>,
    latest: Arc<Mutex<HashMap<String, Vec<SocketAddr>>>>,
}

impl Resolver {
    pub(crate) fn new(look_up: fn(&str) -> Vec<SocketAddr>) -> Self {
        Self { look_up, latest: Arc::default() }
    }

    /// Returns the current `ip:port` of each server, or its `host:port` if the name is unknown. The
    /// client library would try all IP addresses of a name under one time limit, so a silent first
    /// address would hide the others.
    ///
    /// With TLS, names are not resolved. The library checks a server's certificate against the host
    /// that it was given, and most certificates list only names.
    pub(crate) async fn servers(&self, address: &Address) -> Vec<String> {
        let names = address.servers();
        if address.security.tls.is_none() {
            self.refresh(&names).await;
        }
        let (latest, mut servers) = (self.latest.lock(), BTreeSet::new());
        for name in names.split(',') {
            match latest.get(name) {
                Some(found) => servers.extend(found.iter().map(ToString::to_string)),
                None => servers.extend([name.to_owned()]),
            }
        }
        servers.into_iter().collect()
    }

    async fn refresh(&self, names: &str) {
        let limit = if self.latest.lock().is_empty() { FIRST_LOOKUP } else { LATER_LOOKUP };
        let mut lookups = JoinSet::new();
        for name in names.split(',').filter(|name| name.parse::<SocketAddr>().is_err()) {
            let (name, Self { look_up, latest }) = (name.to_owned(), self.clone());
            lookups.spawn_blocking(move || {
                let found = look_up(&name);
                if !found.is_empty() {
                    latest.lock().insert(name, found);
                }
            });
        }
        let _ = timeout(limit, async { while lookups.join_next().await.is_some() {} }).await;
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(|name| name.to_socket_addrs().map(Iterator::collect).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolver() -> Resolver {
        Resolver::new(|_| vec!["127.0.0.5:2".parse().unwrap(), "[::1]:2".parse().unwrap()])
    }

    #[tokio::test]
    async fn each_address_of_a_name_is_a_server_even_after_dns_has_failed() {
        let (address, resolver) = (Address::parse("zk://many:2,127.0.0.1/x").unwrap(), resolver());
        // A busy machine can miss the time limit of a lookup.
        while resolver.servers(&address).await.contains(&"many:2".to_owned()) {}
        let failing = Resolver { look_up: |_| Vec::new(), ..resolver };
        assert_eq!(failing.servers(&address).await, ["127.0.0.1:2181", "127.0.0.5:2", "[::1]:2"]);
    }

    #[tokio::test]
    async fn tls_connects_only_to_the_names_that_certificates_list() {
        assert_eq!(resolver().servers(&Address::parse("zk://many:2?tls_ca=ca").unwrap()).await, ["many:2"]);
    }
}
