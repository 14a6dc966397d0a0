//! Recognizes a login that a server has rejected.

#[cfg(feature = "sqlx")]
use super::code::{my, pg};
use super::{Error, Topic};

/// Follows the server's message, which is often the same for all of these causes.
pub(crate) const ADVICE: &str = "; the login may be wrong, expired or disabled, so check the credentials";

/// Follows `PgBouncer`'s message that its own logins keep failing, as they also do while the database is down.
const POOLER_ADVICE: &str = "; check that the database behind PgBouncer is running and accepts connections. If \
                             it does, the login may be wrong, expired or disabled";

impl Error {
    /// Builds the error for a database that has denied access with `error`.
    #[cfg(feature = "sqlx")]
    pub(crate) fn refused_by_database(error: &sqlx::Error) -> Self {
        let refused = Self::refused(None, super::Cause::message_of(error));
        if advice(error).is_some() { refused.about(Topic::Login) } else { refused }
    }

    /// Returns whether the user or its secret is a likely cause of this failure to connect.
    pub(crate) fn blames_login(&self) -> bool {
        match self {
            _ if self.is_about(Topic::Login) => true,
            Self::Unavailable { source: Some(source), .. } | Self::Backend { source, .. } => {
                source.blames_login()
            }
            _ => false,
        }
    }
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
