//! Resolves the host names of an address.

use std::{
    collections::{BTreeSet, HashMap},
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{background::blocking, store::zookeeper::address::Address, sync::Mutex};

/// How long to wait for DNS while no IP address is known.
const FIRST_LOOKUP: Duration = Duration::from_secs(1);
/// How long to wait for DNS otherwise. A later reply is used by the next attempt to connect.
const LATER_LOOKUP: Duration = Duration::from_millis(250);

/// How many lookups of one name may run at once. Each blocks a thread while the name server is silent.
const MAX_LOOKUPS: usize = 2;
/// How long a lookup runs alone. Its packet may be lost, and the system repeats that only after 5 s.
const HEAD_START: Duration = Duration::from_secs(1);

/// Resolves host names, and remembers the latest results for an outage of DNS.
#[derive(Clone, Debug)]
pub(crate) struct Resolver {
    /// Resolves one `host:port`, and may block.
    look_up: fn(&str) -> Vec<SocketAddr>,
    latest: Arc<Mutex<HashMap<String, Vec<SocketAddr>>>>,
    /// The lookups of each name that may still be running, oldest first.
    lookups: Arc<Mutex<HashMap<String, Vec<Lookup>>>>,
}

#[derive(Clone, Debug)]
struct Lookup {
    started: Instant,
    /// The lookup's thread drops the sender when it has stored the result.
    running: watch::Receiver<()>,
}

impl Resolver {
    pub(crate) fn new(look_up: fn(&str) -> Vec<SocketAddr>) -> Self {
        Self { look_up, latest: Arc::default(), lookups: Arc::default() }
    }

    /// Returns the current `ip:port` of each server, or its `host:port` if the name is unknown. The
    /// client library would try all IP addresses of a name under one time limit, so a silent first
    /// address would hide the others.
    ///
    /// With TLS, names are not resolved. The library checks a server's certificate against the host
    /// that it was given, and most certificates list only names.
    ///
    /// In zookeeper-client 0.11.3, see `Connector::connect` in the module `session::connection`,
    /// and `TlsClient::connect`.
    pub(crate) async fn servers(&self, address: &Address) -> Vec<String> {
        let names = address.servers();
        if address.security.tls.is_none() {
            self.refresh(&names).await;
        }

        let latest = self.latest.lock();
        let mut servers = BTreeSet::new();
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
        let deadline = Instant::now() + limit;

        let names = names.split(',').filter(|name| name.parse::<SocketAddr>().is_err());
        let lookups: Vec<_> = names.filter_map(|name| self.join_or_start(name)).collect();
        for mut lookup in lookups {
            let _ = timeout_at(deadline, lookup.running.changed()).await;
        }
    }

    /// Returns the newest lookup of `name`, after starting one if the limits allow that.
    fn join_or_start(&self, name: &str) -> Option<Lookup> {
        let mut by_name = self.lookups.lock();
        let lookups = by_name.entry(name.to_owned()).or_default();
        lookups.retain(|lookup| lookup.running.has_changed().is_ok());

        if lookups.len() < MAX_LOOKUPS && lookups.iter().all(|lookup| lookup.started.elapsed() >= HEAD_START)
        {
            lookups.extend(self.start(name.to_owned()));
        }
        lookups.last().cloned()
    }

    /// Returns `None` if no thread can be started. The latest result then stays in use.
    fn start(&self, name: String) -> Option<Lookup> {
        let (alive, running) = watch::channel(());
        let Self { look_up, latest, .. } = self.clone();
        let work = move || {
            let found = look_up(&name);
            if !found.is_empty() {
                latest.lock().insert(name, found);
            }
            drop(alive);
        };

        blocking::start(work).ok()?;
        Some(Lookup { started: Instant::now(), running })
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(|name| name.to_socket_addrs().map_or_default(Iterator::collect))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    };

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

    #[tokio::test(start_paused = true)]
    async fn a_silent_name_server_blocks_two_threads_for_each_name() {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        static ANSWER: OnceLock<Vec<SocketAddr>> = OnceLock::new();

        let address = Address::parse("zk://one,two,three").unwrap();
        let resolver = Resolver::new(|_| {
            STARTED.fetch_add(1, Ordering::Relaxed);
            ANSWER.wait().clone()
        });
        for _ in 0..10 {
            resolver.servers(&address).await;
        }

        ANSWER.set(vec!["127.0.0.5:2".parse().unwrap()]).unwrap();
        let lookups = resolver.lookups.lock().clone();
        for mut lookup in lookups.into_values().flatten() {
            lookup.running.changed().await.unwrap_err();
        }
        assert_eq!(STARTED.load(Ordering::Relaxed), 6);
        assert_eq!(resolver.servers(&address).await, ["127.0.0.5:2"]);
    }

    #[tokio::test]
    async fn tls_connects_only_to_the_names_that_certificates_list() {
        assert_eq!(resolver().servers(&Address::parse("zk://many:2?tls_ca=ca").unwrap()).await, ["many:2"]);
    }
}
