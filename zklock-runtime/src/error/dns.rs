//! Decides whether a silent name server may be the cause of an outage.
//!
//! The system's resolver gives up later than zklock does, and the drivers do not say which step of
//! an attempt was running. A lookup that hangs therefore looks like a server that does not answer.

use std::net::IpAddr;

use super::Cause;
use crate::typed::UrlParts;

/// The words in which the drivers and zklock report that nothing has answered.
const SILENCE: [&str; 4] = ["timed out", "timeout", "no answer", "no available hosts"];

/// Returns whether a lookup may have caused an `Error::Unavailable` with these fields.
pub(super) fn may_be_cause(servers: &str, source: Option<&Cause>) -> bool {
    let is_silence = |text: String| SILENCE.iter().any(|words| text.contains(words));
    has_host_name(servers) && source.map(Cause::to_string).is_none_or(is_silence)
}

/// `servers` is a URL, or a description that may end with a list of `host:port`.
fn has_host_name(servers: &str) -> bool {
    match UrlParts::split(servers) {
        Some(UrlParts { scheme: "sqlite", .. }) => false,
        Some(UrlParts { hosts, .. }) => {
            hosts.split(',').any(|server| is_name(without_port(server).unwrap_or(server)))
        }
        None => {
            let list = servers.rsplit(' ').next().unwrap_or_default();
            list.split(',').filter_map(without_port).any(is_name)
        }
    }
}

fn without_port(server: &str) -> Option<&str> {
    let (host, port) = server.rsplit_once(':')?;
    port.parse::<u16>().is_ok().then_some(host)
}

/// Returns `false` for an IP address, with or without brackets, and for the path of a socket.
fn is_name(host: &str) -> bool {
    host.starts_with(char::is_alphanumeric) && host.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn files_and_sockets_need_no_lookup() {
        for servers in
            ["SQLite in a.db", "sqlite://a.db", "PostgreSQL at /run:5432", "postgres://%2Frun/shop"]
        {
            assert!(!may_be_cause(servers, None), "{servers}");
        }
    }

    #[test]
    fn a_refused_connection_shows_that_the_name_was_resolved() {
        assert!(may_be_cause("zk:2181", Some(&Cause::new("zk:2181: timed out"))));
        assert!(!may_be_cause("zk:2181", Some(&Cause::new("zk:2181: Connection refused"))));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_name_is_found_among_ip_addresses(ip: IpAddr, port: u16, name in "[a-z][a-z0-9.-]{0,20}") {
            let numeric = SocketAddr::new(ip, port).to_string();
            let mixed = format!("{numeric},{name}:{port}");
            for form in ["LIST", "Redis Cluster at LIST", "zk://LIST/shop", "redis://shop:***@LIST?a=b"] {
                prop_assert!(!has_host_name(&form.replace("LIST", &numeric)));
                prop_assert!(has_host_name(&form.replace("LIST", &mixed)));
            }
        }
    }
}
