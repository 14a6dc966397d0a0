//! Prepares TLS for PostgreSQL and MySQL.
//!
//! zklock opens all of its own connections with a copy of the pool's options, so they are secured
//! like the pool's connections.

use std::any::Any;

/// Installs a default provider for rustls if sqlx needs one to connect with `options`. sqlx brings
/// its own provider, except in the mode that verifies the authority but not the host name.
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
