//! Recognizes a login that a server has rejected.

use super::Error;
#[cfg(feature = "sqlx")]
use super::code::{my, pg};

/// Follows the server's message, which is often the same for all of these causes.
#[cfg(any(feature = "sqlx", feature = "redis"))]
pub(crate) const ADVICE: &str = "; the login may be wrong, expired or disabled, so check the credentials";

/// Follows `PgBouncer`'s message that its own logins keep failing, as they also do while the database is down.
#[cfg(feature = "sqlx")]
const POOLER_ADVICE: &str = "; check that the database behind PgBouncer is running and accepts connections. If \
                             it does, the login may be wrong, expired or disabled";

/// Returns whether the message of `error` has advice on the login. This function matches on text, because
/// `Error::Refused` keeps no source, and the errors of several Redis servers are joined.
pub(crate) fn is_blamed_by(error: &Error) -> bool {
    error.to_string().contains("the login may be wrong, expired or disabled")
}

/// Returns the advice for an error from a database or its pooler, if the login may be its cause.
#[cfg(feature = "sqlx")]
pub(super) fn advice(error: &sqlx::Error) -> Option<&'static str> {
    if is_bad(error) {
        return Some(ADVICE);
    }
    (pg::is(error, &["08P01"]) && error.to_string().contains("server login")).then_some(POOLER_ADVICE)
}

/// Returns whether the user or its secret is a likely cause of `error`.
#[cfg(feature = "sqlx")]
fn is_bad(error: &sqlx::Error) -> bool {
    // PgBouncer reports all of its own errors as protocol violations.
    if pg::is(error, &["08P01"]) {
        let message = error.to_string();
        return ["authentication failed", "no such user", "server login failed"]
            .iter()
            .any(|phrase| message.contains(phrase));
    }

    // MySQL asks for the encrypted password if its cache has another one, or none. Without TLS or the
    // feature `mysql-rsa`, sqlx fails at that point, before the server can reject the login.
    if let sqlx::Error::Configuration(cause) = error {
        return cause.to_string().contains("`mysql-rsa`");
    }

    // A server also rejects a valid login because of the database (3D000, 1044, 1049), a blocked host (1129)
    // or an outdated client (1251).
    let has_other_cause =
        pg::is(error, &["3D000"]) || matches!(my::number(error), Some(1044 | 1049 | 1129 | 1251));
    (pg::is_login_rejected(error) || my::is_login_rejected(error)) && !has_other_cause
}
