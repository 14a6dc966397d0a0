//! Prepares TLS for PostgreSQL and MySQL, and recognizes mistakes in its settings.
//!
//! zklock opens all of its own connections with a copy of the pool's options, so they are secured
//! like the pool's connections.

use std::{any::Any, io};

use sqlx::ConnectOptions;

use super::options::Options;
use crate::{
    collect::tls_file,
    error::{Cause, Error, is_tls_mistake},
    typed::{is_pem_content, pem_mistake},
};

/// Installs a default provider for rustls if sqlx needs one to connect with `options`. sqlx brings
/// its own provider, except in the mode that verifies the authority but not the host name.
///
/// In that mode, the rustls `connector` of sqlx-core 0.9.1 calls `WebPkiServerVerifier::builder`
/// without its provider. `the_mode_verify_ca_finds_a_provider` in `tests/servers/tls/postgres.rs` tests
/// this.
///
/// The application can enable TLS in sqlx itself, so this function exists whenever one of zklock's
/// features adds a provider to rustls.
#[cfg(any(feature = "sqlx-tls", feature = "zookeeper-tls", feature = "redis"))]
pub(crate) fn prepare_tls(options: &dyn Any) {
    #[cfg(feature = "postgres")]
    if let Some(options) = options.downcast_ref::<sqlx::postgres::PgConnectOptions>()
        && matches!(options.get_ssl_mode(), sqlx::postgres::PgSslMode::VerifyCa)
    {
        crate::store::crypto::install_provider();
    }
    #[cfg(feature = "mysql")]
    if let Some(options) = options.downcast_ref::<sqlx::mysql::MySqlConnectOptions>()
        && matches!(options.get_ssl_mode(), sqlx::mysql::MySqlSslMode::VerifyCa)
    {
        crate::store::crypto::install_provider();
    }
}

/// Whether the application may connect to PostgreSQL through another library than zklock's sqlx.
#[cfg(feature = "postgres")]
const HAS_OTHER_LIBRARY: bool = cfg!(any(
    feature = "sqlx-0_8",
    feature = "diesel-2",
    feature = "diesel-async-0_9",
    feature = "tokio-postgres-0_7"
));

/// Returns whether a remote connection with `options` would use TLS if only sqlx had been built with it, while the
/// application connects through another library. That library's TLS feature does not reach zklock's sqlx.
#[cfg(feature = "postgres")]
pub(crate) fn lacks_tls(options: &sqlx::postgres::PgConnectOptions) -> bool {
    HAS_OTHER_LIBRARY
        && !sqlx_core::net::tls::available()
        && matches!(options.get_ssl_mode(), sqlx::postgres::PgSslMode::Prefer)
        && options.get_socket().is_none()
        && !options.get_host().starts_with('/')
        && !is_loopback(options.get_host())
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// The reason to refuse a connection that [`lacks_tls`], if its server offers TLS.
#[cfg(feature = "postgres")]
pub(crate) const UNENCRYPTED: &str = "the database offers TLS, but zklock's own connections are not encrypted, \
    because the TLS feature of another database library does not apply to them; enable zklock's feature \
    `sqlx-tls`, or add `sslmode=disable` to the address";

impl<DB: sqlx::Database> Options<DB> {
    /// Returns `Error::Config` if connecting to `server` failed with `error` because
    /// of these options.
    pub(in crate::store) fn mistake(&self, server: &str, error: &sqlx::Error) -> Option<Error> {
        let mistake = match error {
            sqlx::Error::Configuration(_) => Cause::message_of(error),
            _ if is_tls_mistake(error) => match malformed_tls_file(&*self.now()) {
                Some(advice) if sqlx_core::net::tls::available() => {
                    format!("{}; {advice}", Cause::message_of(error))
                }
                _ => Cause::tls_mistake(error)?,
            },
            sqlx::Error::Io(error) => unreadable_file(&*self.now(), error)?,
            _ => Cause::tls_mistake(error)?,
        };
        Some(Error::cannot_connect(server, mistake))
    }

    /// Converts the error of an operator's request, which may be a [`mistake`](Self::mistake).
    pub(in crate::store) fn failed(&self, server: String, error: sqlx::Error) -> Error {
        self.mistake(&server, &error).unwrap_or_else(|| super::admin::failed(server, error))
    }
}

/// Returns a message if one of the TLS files in `options` is not in the form that sqlx reads. sqlx takes such a
/// file for one without certificates, and then blames the server's certificate.
pub fn malformed_tls_file(options: &dyn Any) -> Option<String> {
    tls_files(options).into_iter().find_map(|(option, path)| {
        // Reading a pipe for a second time could block.
        if !std::path::Path::new(&path).is_file() {
            return None;
        }
        let mistake = pem_mistake(&tls_file(&path).ok()?)?;
        Some(format!("cannot use the {option} file {path:?}: {mistake}"))
    })
}

/// Returns a message if `error` comes from reading one of the TLS files in `options`. sqlx reports
/// that like a network error, without the name of the file.
fn unreadable_file(options: &dyn Any, error: &io::Error) -> Option<String> {
    use io::ErrorKind::{InvalidFilename, IsADirectory, NotFound, PermissionDenied};

    if !matches!(error.kind(), InvalidFilename | IsADirectory | NotFound | PermissionDenied) {
        return None;
    }

    let is_cause = |path: &str| tls_file(path).is_err_and(|own| own.kind() == error.kind());
    let (option, path) = tls_files(options).into_iter().find(|(_, path)| is_cause(path))?;
    Some(if is_pem_content(&path) {
        // Do not show the value, because it may be a private key.
        format!("the option {option} takes the path of a file, not its content")
    } else {
        format!("cannot read the {option} file {path:?}: {error}")
    })
}

/// Returns the name and the value of each option that names a TLS file.
fn tls_files(options: &dyn Any) -> Vec<(String, String)> {
    // sqlx shows the files only in a URL, and panics if the host or the user is not valid in one.
    // Skip Unix sockets, which cause the same errors while their server is down.
    let mut url = None;
    #[cfg(feature = "postgres")]
    if let Some(options) = options.downcast_ref::<sqlx::postgres::PgConnectOptions>()
        && options.get_socket().is_none()
        && !options.get_host().starts_with('/')
    {
        url = Some(options.clone().host("host").username("user").to_url_lossy());
    }
    #[cfg(feature = "mysql")]
    if let Some(options) = options.downcast_ref::<sqlx::mysql::MySqlConnectOptions>()
        && options.get_socket().is_none()
    {
        url = Some(options.clone().host("host").username("user").to_url_lossy());
    }

    let pairs = url.iter().flat_map(|url| url.query_pairs()).filter(|(option, _)| option.starts_with("ssl"));
    pairs
        .filter_map(|(option, value)| Some((option.into_owned(), value.strip_prefix("file: ")?.to_owned())))
        .collect()
}
