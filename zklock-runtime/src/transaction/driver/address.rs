//! Compares connect options, without connecting.

use super::{Driver, Options};

/// The server and the database that a set of connect options names.
#[derive(Debug, PartialEq, Eq)]
pub struct Address {
    /// The host and port, the socket or the file.
    pub(crate) server: String,
    /// The database and the user, whom a pooler may route to a server of its own. This is `None` if each connection
    /// has a private database.
    pub(crate) database: Option<String>,
}

impl Address {
    pub(crate) fn of_server(
        socket: Option<&std::path::PathBuf>,
        host: &str,
        port: u16,
        database: Option<&str>,
        user: &str,
    ) -> Self {
        let place = socket.map_or_else(|| host.to_owned(), |socket| socket.display().to_string());
        Self { server: format!("{place}:{port}"), database: Some(format!("{database:?} {user:?}")) }
    }
}

/// Returns whether two sets of connect options certainly name the same database.
pub(crate) fn is_same_address<DB: Driver>(one: &Options<DB>, other: &Options<DB>) -> bool {
    let address = DB::address(one);
    address.database.is_some() && address == DB::address(other)
}
