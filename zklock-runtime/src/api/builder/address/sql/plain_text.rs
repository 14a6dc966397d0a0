//! Refuses an address whose connections would have less TLS than its author expects.
//!
//! The decision precedes the first connection, which would already send the password. A server on a loopback address or
//! a Unix socket needs no TLS, so its address gets at most a warning. If an address says nothing of TLS, only the server
//! can tell whether it offers any, and `store::sql::tls` decides.

use std::env;

use super::{SqlAddress, verification::MODE};
use crate::store::sql::tls::is_loopback;

/// The TLS modes of both databases, from the weakest to the strongest.
const MODES: &str = "disable disabled allow prefer preferred require required verify-ca verify_ca verify-full verify_identity";

const LOST: &str = "its TLS mode would be ignored, because a wrong separator has made it a part of the text before it; \
    write `?` before the first parameter, and `&` between parameters";

const WEAKENED: &str = "a later TLS mode replaces a stronger one; keep only one";

const LOST_VARIABLE: &str =
    "the variable PGSSLMODE has no valid mode and would be ignored; correct it or unset it";

const NO_FEATURE: &str = "zklock's own connections would not be encrypted; enable zklock's feature `sqlx-tls`, or add \
    `sslmode=disable` (`ssl-mode=disabled` for MySQL) if the server needs no TLS";

/// Returns the reason to refuse the address `typed`, which [`for_driver`](super::for_driver) has rewritten to `url`.
pub(in crate::api::builder) fn weakened_tls(typed: &str, url: &str, has_tls: bool) -> Option<&'static str> {
    let address = SqlAddress::parse(typed.split('#').next()?)?;
    let modes: Vec<_> = address.parameters().filter(|parameter| MODE.contains(&&*parameter.name)).collect();
    let ranks =
        modes.iter().map(|mode| MODES.split(' ').position(|known| mode.value.eq_ignore_ascii_case(known)));

    // A password may contain anything.
    let after_login = typed.split_once('@').map_or(typed, |(_, rest)| rest);
    let plain = after_login.to_ascii_lowercase().replace('＝', "=");
    let mentions: usize = MODE.iter().map(|name| plain.matches(&format!("{name}=")).count()).sum();
    let mistake = if mentions > modes.len() {
        Some(LOST)
    } else if ranks.clone().max() > ranks.clone().next_back() {
        Some(WEAKENED)
    } else {
        (address.is_postgres() && modes.is_empty() && has_invalid_variable()).then_some(LOST_VARIABLE)
    };
    if mistake.is_none() && has_tls {
        return None;
    }

    let prefers_tls = remote_prefers_tls(url)?;
    let names_tls_file = address
        .parameters()
        .any(|parameter| parameter.name.starts_with("ssl") && !MODE.contains(&&*parameter.name));
    mistake.or((prefers_tls && names_tls_file).then_some(NO_FEATURE))
}

/// Returns the reason to refuse a pool whose TLS mode should have come from `PGSSLMODE`.
#[cfg(feature = "postgres")]
pub(in crate::api::builder) fn weakened_pool(
    options: &sqlx::postgres::PgConnectOptions,
) -> Option<&'static str> {
    (has_invalid_variable() && postgres_prefers_tls(options)?).then_some(LOST_VARIABLE)
}

fn has_invalid_variable() -> bool {
    #[cfg(feature = "postgres")]
    let is_valid = |mode: &str| mode.parse::<sqlx::postgres::PgSslMode>().is_ok();
    #[cfg(not(feature = "postgres"))]
    let is_valid = |_: &str| true;
    env::var_os("PGSSLMODE").is_some_and(|mode| !is_valid(&mode.to_string_lossy()))
}

/// Returns whether the mode of `url` falls back to plain text, or `None` if the server is on this machine.
fn remote_prefers_tls(url: &str) -> Option<bool> {
    #[cfg(feature = "postgres")]
    if url.starts_with("postgres") {
        return postgres_prefers_tls(&url.parse().ok()?);
    }
    #[cfg(feature = "mysql")]
    if !url.starts_with("postgres") {
        let options: sqlx::mysql::MySqlConnectOptions = url.parse().ok()?;
        let prefers_tls = matches!(options.get_ssl_mode(), sqlx::mysql::MySqlSslMode::Preferred);
        let is_remote = options.get_socket().is_none() && !is_loopback(options.get_host());
        return is_remote.then_some(prefers_tls);
    }
    None
}

#[cfg(feature = "postgres")]
fn postgres_prefers_tls(options: &sqlx::postgres::PgConnectOptions) -> Option<bool> {
    let host = options.get_host();
    let is_remote = options.get_socket().is_none() && !host.starts_with('/') && !is_loopback(host);
    is_remote.then(|| matches!(options.get_ssl_mode(), sqlx::postgres::PgSslMode::Prefer))
}
