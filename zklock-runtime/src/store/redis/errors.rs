//! Classifies the errors of Redis, and builds the errors of a failed connection.

use std::{fmt::Display, io, time::Duration};

use redis::{ConnectionAddr, ErrorKind, RedisError};

use super::{
    address::{Address, Topology},
    tls::NO_SYSTEM_ROOTS,
};
use crate::error::{Cause, Error, Topic, login};

pub(super) const IS_CLUSTER_NODE: &str =
    "it is a node of a cluster; write the address as \"redis+cluster://host1:6379,host2:6379\"";

pub(super) const IS_SENTINEL: &str =
    "it is a sentinel; write the address as \"redis+sentinel://host1,host2,host3/mymaster\"";

const NO_DATABASES: &str = "; remove the database number, or if this is a sentinel, write the address as \
                            \"redis+sentinel://host1,host2,host3/mymaster/1\"";

const MISSING_PASSWORD: &str = "; the server requires a password. Write `:password@` or `user:password@` \
                                before the host, or for a sentinel use the option `sentinel_password`";

/// Returns whether the server rejected the login, or the user lacks a right.
pub(super) fn is_refusal(error: &RedisError) -> bool {
    // A missing right has no code of its own in a script or in the reply to `SELECT`. `DENIED` is the
    // reply of a server in protected mode.
    error.kind() == ErrorKind::AuthenticationFailed
        || matches!(error.code(), Some("NOPERM" | "NOAUTH" | "WRONGPASS" | "DENIED"))
        || says(
            error,
            &["The user executing the script can't", "ACL failure in script", "has no permissions"],
        )
}

/// Returns whether the server serves no locks for now, so that the primary must be found again.
pub(super) fn is_outage(error: &RedisError) -> bool {
    // The codes mean: a replica, a replica without its primary, still loading, blocked by a script,
    // too few replicas, a failed snapshot, and a failed cluster.
    let codes = ["READONLY", "MASTERDOWN", "LOADING", "BUSY", "NOREPLICAS", "MISCONF", "CLUSTERDOWN"];
    is_redirect(error)
        || error.code().is_some_and(|code| codes.contains(&code))
        // A script that has already started gets no such code.
        || says(error, &["while the cluster is down"])
}

/// Returns whether the server can never run zklock's requests as it is set up.
fn is_unsupported(error: &RedisError) -> bool {
    matches!(error.code(), Some("WRONGTYPE" | "CROSSSLOT"))
        || says(
            error,
            &["unknown command", "unknown subcommand", "called from script", "DB index is out of range"],
        )
}

/// Returns whether `error` is a reply of the server that contains one of `phrases`.
fn says(error: &RedisError, phrases: &[&str]) -> bool {
    error
        .code()
        .and(error.detail())
        .is_some_and(|detail| phrases.iter().any(|phrase| detail.contains(phrase)))
}

/// Returns whether the slot of zklock's keys has moved to another node of the cluster, or is moving.
pub(super) fn is_redirect(error: &RedisError) -> bool {
    matches!(error.code(), Some("MOVED" | "ASK" | "TRYAGAIN"))
}

impl Address {
    /// Converts an error that occurred while connecting to `server`.
    pub(super) fn not_connected(&self, server: &ConnectionAddr, error: RedisError) -> Error {
        // The reply to an unknown command repeats the arguments, which may be a password or a script.
        let text = error.to_string();
        let text = text.split(", with args beginning").next().unwrap_or_default();

        // If the address stands for several servers, the message must say which one has failed.
        let is_single = matches!(self.topology, Topology::Single(_));
        let located = |text: &str| if is_single { text.to_owned() } else { format!("{server}: {text}") };

        if is_refusal(&error) {
            let advice = match error.code() {
                Some("NOAUTH") => MISSING_PASSWORD,
                Some("WRONGPASS") => login::ADVICE,
                _ => "",
            };
            let text = text.trim_end_matches('.');
            let refused = Error::refused(None, located(&format!("{text}{advice}")));
            if error.code() == Some("WRONGPASS") { refused.about(Topic::Login) } else { refused }
        } else if error.kind() == ErrorKind::RESP3NotSupported || text.contains("HELLO") {
            // Drop the server's message, because a proxy may repeat the password in its own words.
            self.unfit(located(
                "it does not support the `HELLO` command; use Redis 7 or newer, or Valkey, without a \
                 proxy that rejects the command",
            ))
        } else if text.contains("not allowed in cluster mode") {
            self.unfit(IS_CLUSTER_NODE)
        } else if is_unsupported(&error) {
            let is_select = is_single && text.contains("unknown command 'SELECT'");
            self.unfit(located(&format!("{text}{}", if is_select { NO_DATABASES } else { "" })))
        } else if error.kind() == ErrorKind::Parse {
            Error::cannot_connect(
                &self.to_string(),
                located(
                    "the server does not speak the Redis protocol; check the port, and write `rediss` if it \
                 expects TLS",
                ),
            )
        } else if let Some(advice) = advice(server, text) {
            Error::cannot_connect(&self.to_string(), located(&format!("{text}; {advice}")))
        } else if is_single {
            self.unavailable(Cause::new(error))
        } else if error.code().is_some() {
            self.unavailable(Cause::answered(located(text)))
        } else {
            let kind = if error.is_connection_refusal() {
                io::ErrorKind::ConnectionRefused
            } else {
                io::ErrorKind::Other
            };
            self.unavailable(Cause::new(io::Error::new(kind, located(text))))
        }
    }

    pub(super) fn unfit(&self, reason: impl Display) -> Error {
        Error::config(format!("{self} cannot store locks: {reason}"))
    }

    pub(super) fn unavailable(&self, cause: Cause) -> Error {
        Error::unavailable(self.to_string(), Duration::ZERO, cause)
    }
}

/// Returns advice if `text`, the message of a failed connection, shows a mistake in the settings of
/// TLS or of a socket.
fn advice(server: &ConnectionAddr, text: &str) -> Option<&'static str> {
    let is_alert = |name: &&str| text.contains(&format!("fatal alert: {name}"));
    let rejections = ["UnknownCA", "BadCertificate", "UnsupportedCertificate", "Certificate", "DecryptError"];
    Some(if text.contains("not valid for name") {
        "use a host name that the certificate lists, or give that name in the option `tls_name`"
    } else if let Some(advice) = Cause::authority_as_server(&text) {
        advice
    } else if text.contains("invalid peer certificate") || text.contains(NO_SYSTEM_ROOTS) {
        "check the server's certificate, and name its authority in the option `ca`"
    } else if ["CertificateRequired", "HandshakeFailure"].iter().any(is_alert) {
        "if the server demands a client certificate (`tls-auth-clients`), name one in the options `tls_cert` and \
         `tls_key`"
    } else if rejections.iter().any(is_alert) {
        "the server rejected the client certificate in `tls_cert`; check its authority and its expiry date"
    } else if text.contains("received corrupt message") {
        "the server does not speak TLS; use its TLS port, or turn TLS on in the server"
    } else if text.contains("Permission denied") && matches!(server, ConnectionAddr::Unix(_)) {
        "allow this process to open the socket"
    } else {
        return None;
    })
}

/// Returns whether an error of [`Address::not_connected`] lasts until a setting is corrected.
pub(super) fn is_permanent(error: &Error) -> bool {
    matches!(error, Error::Config { .. } | Error::Refused { .. })
}

/// Returns whether the server had replied before an error of [`Address::not_connected`] occurred.
pub(super) fn has_answered(error: &Error) -> bool {
    network_error(error).is_none()
}

/// Returns whether an error of [`Address::not_connected`] says that no server runs at the address.
pub(super) fn is_absent(error: &Error) -> bool {
    network_error(error).is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

fn network_error(error: &Error) -> Option<&io::Error> {
    let Error::Unavailable { source: Some(cause), .. } = error else { return None };
    cause.inner().downcast_ref()
}
