//! Recognizes and parses Redis URLs.

use redis::{ConnectionInfo, IntoConnectionInfo, ProtocolVersion, io::tcp::TcpSettings};

/// Returns whether the URL has a Redis or Valkey scheme. The rest of the URL may still be invalid.
pub(crate) fn is_address(url: &str) -> bool {
    url.split_once("://")
        .is_some_and(|(scheme, _)| ["redis", "rediss", "valkey", "valkeys"].contains(&scheme))
}

/// Parses a Redis URL. The error text never contains the password.
pub(super) fn parse(url: &str) -> Result<ConnectionInfo, String> {
    let after_login = url.rsplit('@').next().unwrap_or(url);
    if after_login.contains(',') && after_login.contains('=') {
        return Err(
            "it has options after a comma; write `redis://:password@host:port`, or `rediss://` for TLS"
                .to_owned(),
        );
    }
    if after_login.contains(',') {
        return Err("it lists several servers; give the address of the primary only".to_owned());
    }
    if url.ends_with("#insecure") {
        return Err(
            "certificates are always checked; remove `#insecure`, and name a file with the server's \
                    certificate in `SSL_CERT_FILE`"
                .to_owned(),
        );
    }
    // Reject all options, because the `redis` crate ignores unknown ones: with `?db=2`, the locks
    // would silently go to database 0.
    if url.contains(['?', '#']) {
        return Err("options are not supported; in a password, write `?` as %3F and `#` as %23".to_owned());
    }
    let login = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    if login.is_some_and(|(login, _)| login.contains('/')) {
        return Err("in a user name or a password, write `/` as %2F".to_owned());
    }
    let info = url.into_connection_info().map_err(|error| error.to_string())?;
    // RESP3 lets one connection carry both requests and pub/sub wakeups.
    let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
    Ok(info.set_redis_settings(settings).set_tcp_settings(TcpSettings::default().set_nodelay(true)))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn an_address_leads_where_it_says(host in "[a-z]{1,9}", port in 1..=u16::MAX, database in 0..99_i64) {
            let url = format!("redis://me:a,b%3F@{host}:{port}/{database}");
            let info = parse(&url).unwrap();
            prop_assert_eq!(info.addr().to_string(), format!("{host}:{port}"));
            prop_assert_eq!((info.redis_settings().db(), info.redis_settings().password()), (database, Some("a,b?")));
            for more in ["?db=2", "#insecure", ",other:6379", "/shop"] {
                prop_assert!(parse(&(url.clone() + more)).is_err(), "{}", more);
            }
        }

        #[test]
        fn no_refusal_tells_the_password(before in "[ -~]{0,6}", after in "\\PC{0,20}") {
            if let Err(reason) = parse(&format!("redis://me:{before}secret@{after}")) {
                prop_assert!(!reason.contains("secret"), "{}", reason);
            }
        }
    }
}
