//! Classifies the errors of Redis, and builds the errors of a failed connection.

use std::{fmt::Display, time::Duration};

use redis::{ConnectionAddr, ErrorKind, RedisError};

use super::address::{Address, Topology};
use crate::error::{Cause, Error};

pub(super) const IS_CLUSTER_NODE: &str =
    "it is a node of a cluster; write the address as \"redis+cluster://host1:6379,host2:6379\"";

pub(super) const IS_SENTINEL: &str =
    "it is a sentinel; write the address as \"redis+sentinel://host1,host2,host3/mymaster\"";

const MISSING_PASSWORD: &str = "; the server requires a password. Write `:password@` or `user:password@` \
                                before the host, or for a sentinel use the option `sentinel_password`";

/// Returns whether the server rejected the login, or the user lacks a right.
pub(super) fn is_refusal(error: &RedisError) -> bool {
    error.kind() == ErrorKind::AuthenticationFailed
        || matches!(error.code(), Some("NOPERM" | "NOAUTH" | "WRONGPASS"))
}

/// Returns whether the server serves no locks for now, so that the primary must be found again.
pub(super) fn is_outage(error: &RedisError) -> bool {
    // The codes mean: a replica, a replica without its primary, still loading, blocked by a script,
    // too few replicas, a failed snapshot, and a failed cluster.
    let codes = ["READONLY", "MASTERDOWN", "LOADING", "BUSY", "NOREPLICAS", "MISCONF", "CLUSTERDOWN"];
    is_redirect(error) || error.code().is_some_and(|code| codes.contains(&code))
}

/// Returns whether the slot of zklock's keys has moved to another node of the cluster, or is moving.
pub(super) fn is_redirect(error: &RedisError) -> bool {
    matches!(error.code(), Some("MOVED" | "ASK" | "TRYAGAIN"))
}

impl Address {
    /// Converts an error that occurred while connecting to `server`.
    pub(super) fn not_connected(&self, server: &ConnectionAddr, error: RedisError) -> Error {
        let text = error.to_string();
        // If the address stands for several servers, the message must say which one has failed.
        let is_single = matches!(self.topology, Topology::Single(_));
        let located = |text: &str| if is_single { text.to_owned() } else { format!("{server}: {text}") };
        if is_refusal(&error) {
            let advice = if error.code() == Some("NOAUTH") { MISSING_PASSWORD } else { "" };
            Error::Refused { path: None, reason: located(&format!("{text}{advice}")) }
        } else if error.kind() == ErrorKind::RESP3NotSupported || text.contains("HELLO") {
            // Drop the server's message, because it repeats the arguments of the login command.
            self.unfit(located(
                "it does not support the `HELLO` command; use Redis 7 or newer, or Valkey, without a \
                 proxy that rejects the command",
            ))
        } else if text.contains("not allowed in cluster mode") {
            self.unfit(IS_CLUSTER_NODE)
        } else if let Some(advice) = tls_advice(&text) {
            self.unavailable(Cause::mistake(located(&format!("{text}; {advice}"))))
        } else if is_single {
            self.unavailable(Cause::new(error))
        } else if error.code().is_some() {
            self.unavailable(Cause::answered(located(&text)))
        } else {
            self.unavailable(Cause::new(located(&text)))
        }
    }

    pub(super) fn unfit(&self, reason: impl Display) -> Error {
        Error::Config { reason: format!("{self} cannot store locks: {reason}") }
    }

    pub(super) fn unavailable(&self, cause: Cause) -> Error {
        Error::Unavailable { servers: self.to_string(), waited: Duration::ZERO, source: Some(cause) }
    }
}

/// Returns advice if `text`, the message of a failed connection, says that a certificate was
/// rejected or is missing.
fn tls_advice(text: &str) -> Option<&'static str> {
    if text.contains("invalid peer certificate") {
        Some("check the host name and the server's certificate, and name its authority in the option `ca`")
    } else if text.contains("fatal alert: CertificateRequired") {
        Some("zklock presents no client certificate, so set `tls-auth-clients` to `no` or `optional`")
    } else {
        None
    }
}

/// Returns whether an error of [`Address::not_connected`] lasts until a setting is corrected.
pub(super) fn is_permanent(error: &Error) -> bool {
    match error {
        Error::Unavailable { .. } => !error.is_retryable(),
        _ => matches!(error, Error::Config { .. } | Error::Refused { .. }),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{super::address::parse, *};

    /// With TLS 1.3, a real server rejects the client only after the handshake, so its alert races
    /// with the reset of the connection. This test therefore supplies the errors itself.
    #[test]
    fn a_missing_client_certificate_is_permanent_and_a_reset_is_not() {
        let server = ConnectionAddr::Tcp("a".to_owned(), 6379);
        for url in ["rediss://a", "rediss+cluster://a", "rediss+sentinel://a/locks"] {
            let address = parse(url).unwrap();
            let failed = |text: &str| address.not_connected(&server, io::Error::other(text).into());
            let error = failed("received fatal alert: CertificateRequired");
            assert!(is_permanent(&error) && error.to_string().contains("tls-auth-clients"), "{error}");
            assert!(failed("Connection reset by peer").is_retryable());
        }
    }
}
