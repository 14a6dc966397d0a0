//! Selects the SQL store that a URL refers to.

use crate::{
    error::Error,
    store::queue::Connect,
    typed::{PERCENT_ADVICE, UrlParts},
};

/// Returns the store for a database URL, or `None` if the scheme is not that of an enabled
/// database.
pub(crate) fn at_address(url: &str, migrate: bool) -> Option<Result<Connect, Error>> {
    let (scheme, rest) = url.split_once(':')?;
    let connect = match scheme {
        #[cfg(feature = "sqlite")]
        "sqlite" => url.parse().map(|options| crate::store::sqlite::connect(options, migrate)),
        _ if !rest.starts_with("//") => return None,
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => {
            url.parse().map(|options| crate::store::postgres::connect(options, migrate))
        }
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => url.parse().map(|options| crate::store::mysql::connect(options, migrate)),
        _ => return None,
    };

    if scheme != "sqlite" && UrlParts::split(url).is_some_and(has_several_hosts) {
        let reason = "the database address lists several hosts, but zklock connects to only one; write the \
                      primary's host, or a DNS name or a proxy that always leads to the primary";
        return Some(Err(Error::config(reason)));
    }

    Some(connect.map_err(|error: sqlx::Error| {
        let reason = match error {
            sqlx::Error::Configuration(cause) if cause.is::<std::str::Utf8Error>() => {
                PERCENT_ADVICE.to_owned()
            }
            _ if rest.contains("tcp(") => {
                "`tcp(..)` is the syntax of Go's driver; write \"mysql://user:password@host:3306/database\""
                    .to_owned()
            }
            error => error.to_string(),
        };
        Error::config(format!("the database URL of the lock store is invalid: {reason}"))
    }))
}

/// Returns `true` if an address has a list of hosts, as psql allows. sqlx would take the list for one name.
fn has_several_hosts(UrlParts { hosts, query, .. }: UrlParts<'_>) -> bool {
    let in_query =
        query.split('&').filter_map(|pair| pair.strip_prefix("host=").or(pair.strip_prefix("hostaddr=")));
    // The folder of a socket may have a comma in its name.
    in_query.chain([hosts]).any(|hosts| hosts.contains(',') && !hosts.starts_with(['/', '%']))
}
