//! Selects the SQL store that a URL refers to.

use crate::{error::Error, store::queue::Connect};

/// Returns the store for a database URL, or `None` if the scheme is not that of an enabled
/// database.
pub(crate) fn at_address(url: &str) -> Option<Result<Connect, Error>> {
    let (scheme, rest) = url.split_once(':')?;
    let connect = match scheme {
        #[cfg(feature = "sqlite")]
        "sqlite" => url.parse().map(crate::store::sqlite::connect),
        _ if !rest.starts_with("//") => return None,
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => url.parse().map(crate::store::postgres::connect),
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => url.parse().map(crate::store::mysql::connect),
        _ => return None,
    };
    Some(connect.map_err(|error: sqlx::Error| Error::Config {
        reason: format!("the database URL of the lock store is invalid: {error}"),
    }))
}
