//! Code that the PostgreSQL, MySQL and SQLite stores share. Each of them is a server for the [queue
//! engine](super::queue).
//!
//! `address` picks the store for a URL, and `home` picks it for a pool. `kinds` expresses in SQL
//! which entries may hold a lock, so that all three databases apply the same rule (G1, G15). `text`
//! formats lists, and `tls` recognizes mistakes in the TLS settings.

mod address;
pub(super) mod admin;
pub(super) mod home;
pub(super) mod kinds;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) mod options;
#[cfg(test)]
pub(super) mod tests;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) mod text;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) mod tls;

#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) use self::text::numbers;
#[cfg(all(
    any(feature = "sqlx-tls", feature = "zookeeper-tls", feature = "redis"),
    any(feature = "postgres", feature = "mysql")
))]
pub(crate) use self::tls::prepare_tls;
pub(crate) use self::{address::at_address, home::Home};
pub(super) use super::queue::server;

/// The maximum number of queue rows that one transaction deletes when it removes the lock requests
/// of an ended session.
pub(super) const MAX_REMOVED: usize = 2000;

impl server::Failure for sqlx::Error {
    fn is_server_reply(&self) -> bool {
        matches!(self, Self::Database(_))
    }
}

/// Warns that `server` belongs to a cluster with several writers, as the setting or extension `sign` shows.
pub(super) fn warn_about_writers(server: &str, sign: &str) {
    crate::observe::log!(warn: server, sign, "the server belongs to a cluster that can have several writers. \
        A lock on one node does not block a call on another; connect all services to the same node");
}
