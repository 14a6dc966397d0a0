//! The underlying error of a driver or a server, and what zklock concludes from it.

use std::{error::Error as StdError, fmt, sync::Arc};

use super::{Error, client_fault::ClientFault};
use crate::typed::bounded;

#[cfg(feature = "sqlx")]
use super::{
    code::{my, pg, sqlite},
    login,
};

/// An error from a driver or a server that caused an [`Error`].
#[derive(Clone)]
pub struct Cause {
    error: Arc<dyn StdError + Send + Sync>,
    /// `true` if this cause comes from `unencodable`.
    is_unencodable: bool,
    /// `true` if a deferred trigger has refused the data at COMMIT.
    is_trigger_refusal: bool,
    /// Set by the lock store's code if it knows that the server responded and declined the request.
    reply: Option<Reply>,
}

/// The way in which a server that did respond declined a request, or a mistake in the settings
/// that keeps the process from asking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The server is a replica, or has been switched to read-only.
    ReadOnly,
    /// The lock tables exist but are empty, and the next call fills them.
    Empty,
    /// The settings were wrong at the last attempt. zklock keeps reconnecting, because a certificate may be
    /// written or renewed meanwhile.
    Mistake,
    /// The process has connected, and is watching the heartbeats of sessions that look dead.
    Watching,
    Other,
}

impl Cause {
    /// Wraps `error` so that it can be used as the source of an [`Error`].
    pub fn new(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let error = error.into();
        #[cfg(feature = "sqlx")]
        let error = error.downcast_ref().and_then(without_pem).map_or(error, Into::into);
        Self { error: Arc::from(error), is_unencodable: false, is_trigger_refusal: false, reply: None }
    }

    /// Returns the message of `error`, without any part of a private key.
    #[cfg(feature = "sqlx")]
    pub(crate) fn message_of(error: &sqlx::Error) -> String {
        describe(without_pem(error).as_ref().unwrap_or(error))
    }

    /// Returns the message of `error` with advice, if `error` shows a mistake in the TLS settings.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn tls_mistake(error: &sqlx::Error) -> Option<String> {
        let advice = match error {
            sqlx::Error::Tls(_) if !sqlx_core::net::tls::available() => "enable zklock's feature `sqlx-tls`",
            _ if let Some(advice) = Self::authority_as_server(error) => advice,
            _ if is_tls_mistake(error) => {
                "check the TLS mode, the CA file, the host name and the client certificate. In an address that zklock \
                 reads, an authority in `sslrootcert`, PGSSLROOTCERT or `ssl-ca` is verified if TLS is required. \
                 `channel_binding=require` verifies the server fully, because sqlx has no channel binding, and so do \
                 `sslrootcert=system` and `sslaccept=strict`"
            }
            _ => return None,
        };
        Some(format!("{}; {advice}", Self::message_of(error)))
    }

    /// Returns an explanation if rustls has refused a server's certificate for being an authority. In rustls 0.23, only the
    /// text of the error names that cause.
    pub(crate) fn authority_as_server(error: &dyn fmt::Display) -> Option<&'static str> {
        error.to_string().contains("CaUsedAsEndEntity").then_some(
            "the server's certificate has `CA:TRUE`, as a self-signed one of `openssl req -x509` does, and rustls refuses \
             that. Create it again with `-addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:HOST`",
        )
    }

    /// Returns the wrapped error, which can be downcast to its concrete type.
    pub fn inner(&self) -> &(dyn StdError + Send + Sync + 'static) {
        &*self.error
    }

    /// Wraps an error that a server sent as its response. An `Error::Unavailable` with this source
    /// then says that the server responded, instead of "no answer".
    ///
    /// `Cause::new` is enough for a `sqlx::Error::Database`, for an error reply of Redis and for an
    /// `Error` such as `Refused`, because the `reply` method recognizes those by their type.
    pub(crate) fn answered(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { reply: Some(Reply::Other), ..Self::new(error) }
    }

    /// Like `answered`, for a replica or a read-only server. The message then advises the user to
    /// connect to the primary. The usual error codes for this state are recognized by `Cause::new`.
    pub(crate) fn read_only(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { reply: Some(Reply::ReadOnly), ..Self::new(error) }
    }

    /// Wraps the failure of a COMMIT that has not taken effect.
    pub(crate) fn failed_commit(error: Box<dyn StdError + Send + Sync>) -> Self {
        #[cfg(feature = "postgres")]
        if error.downcast_ref().is_some_and(pg::is_trigger_refusal) {
            return Self { is_trigger_refusal: true, ..Self::new(error) };
        }
        Self::new(error)
    }

    /// Wraps an error of any database library which says that the encoding cannot represent a text.
    pub(crate) fn unencodable(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { is_unencodable: true, ..Self::new(error) }
    }

    /// Returns whether the database's encoding cannot represent a text of the request.
    pub(super) fn is_unencodable(&self) -> bool {
        #[cfg(feature = "sqlx")]
        if let Some(error) = self.error.downcast_ref() {
            return pg::is_unencodable(error);
        }
        self.is_unencodable
    }

    /// Like `answered`, for lock tables that are empty until the next call fills them.
    pub(crate) fn empty_tables() -> Self {
        Self { reply: Some(Reply::Empty), ..Self::new("`zklock_server` is empty; the next call fills it") }
    }

    /// Returns whether this cause comes from `empty_tables`.
    pub(crate) fn is_empty_tables(&self) -> bool {
        self.reply == Some(Reply::Empty)
    }

    /// Returns the cause for a call that gives up while `connect_lazy` is freeing the locks of dead processes.
    pub(crate) fn watching_sessions() -> Self {
        let reason = "another process seems to have ended without releasing its locks, and zklock watches it \
                      for its `session_timeout` before freeing them";
        Self { reply: Some(Reply::Watching), ..Self::new(reason) }
    }

    /// Returns the fault of this process or its host that has kept it from reaching a server, if any.
    pub(super) fn client_fault(&self) -> Option<ClientFault> {
        // A wrapped `Config` or `Refused` may be about a local file that could not be opened.
        let has_reply = self.reply().is_some() && !self.error.is::<Error>();
        if has_reply { None } else { ClientFault::find(&self.error.to_string()) }
    }

    /// Returns a hint about TLS if a server has accepted a connection and closed it, and otherwise an empty text. A
    /// port that expects TLS does that to a plain client. This method matches on text, because the errors of several
    /// servers are joined.
    pub(crate) fn reset_hint(&self) -> &'static str {
        const CLOSED: &[&str] =
            &["reset by peer", "forcibly closed", "broken pipe", "end of file", " eof", "then closed"];

        let text = self.error.to_string().to_ascii_lowercase();
        if !CLOSED.iter().any(|words| text.contains(words)) {
            return "";
        }
        "; if it keeps closing new connections, check whether the port expects TLS, and whether the address asks for it"
    }

    /// Returns how the server declined the request, or `None` if it is not known to have responded.
    pub(super) fn reply(&self) -> Option<Reply> {
        if self.reply.is_some() {
            return self.reply;
        }

        #[cfg(feature = "sqlx")]
        if let Some(error @ sqlx::Error::Database(_)) = self.error.downcast_ref() {
            let is_read_only = pg::is(error, &[pg::READ_ONLY_TRANSACTION]) || my::is_read_only(error);
            return Some(if is_read_only { Reply::ReadOnly } else { Reply::Other });
        }

        #[cfg(feature = "redis")]
        if let Some(code) = self.error.downcast_ref().and_then(redis::RedisError::code) {
            return Some(if code == "READONLY" { Reply::ReadOnly } else { Reply::Other });
        }

        match self.error.downcast_ref()? {
            Error::Unavailable { source, .. } => source.as_ref()?.reply(),
            Error::Backend { source, .. } => source.reply().or(Some(Reply::Other)),
            Error::Refused { .. } => Some(Reply::Other),
            Error::Config { .. } => Some(Reply::Mistake),
            _ => None,
        }
    }

    /// Returns `true` if the database rejected the transaction's data, through a constraint or a
    /// trigger, or because the body made the transaction read-only. Unlike `is_permanent`, this applies
    /// only after the body has run. Before that, two processes that create the same table can violate
    /// a constraint of the system catalog, and a read-only connection may lead to a standby.
    pub(super) fn is_violation(&self) -> bool {
        if self.is_trigger_refusal {
            return true;
        }

        #[cfg(feature = "sqlx")]
        if let Some(error @ sqlx::Error::Database(reply)) = self.error.downcast_ref() {
            return reply.kind() != sqlx::error::ErrorKind::Other
                || pg::is(error, &[pg::RAISED, pg::READ_ONLY_TRANSACTION])
                || reply.code().is_some_and(|code| code.parse() == Ok(sqlite::READONLY));
        }
        false
    }

    /// Returns whether the user or its secret is a likely cause.
    pub(super) fn blames_login(&self) -> bool {
        #[cfg(feature = "sqlx")]
        if let Some(error) = self.error.downcast_ref() {
            return login::advice(error).is_some();
        }
        self.error.downcast_ref().is_some_and(Error::blames_login)
    }

    /// Returns a remark on roles if the database has denied access to one of zklock's tables, and otherwise
    /// an empty text.
    pub(super) fn role_hint(&self) -> &'static str {
        #[cfg(feature = "sqlx")]
        if let Some(error @ sqlx::Error::Database(reply)) = self.error.downcast_ref()
            && (pg::is(error, &[pg::INSUFFICIENT_PRIVILEGE]) || my::is_access_denied(error))
            && reply.message().contains("zklock_")
        {
            return " (the connection's current role needs access to zklock's tables; grant it, or switch \
                    back after `SET ROLE`)";
        }
        ""
    }

    /// Returns `true` if the same request will fail again until the program, its configuration or
    /// its privileges change.
    pub(super) fn is_permanent(&self) -> bool {
        #[cfg(feature = "sqlx")]
        if let Some(error) = self.error.downcast_ref() {
            return is_permanent(error);
        }
        self.is_unencodable
            || matches!(
                self.error.downcast_ref(),
                Some(Error::Closed { .. } | Error::Config { .. } | Error::Refused { .. })
            )
    }
}

/// Returns a replacement for `error` if it is about a damaged section of a PEM file. Such an error
/// quotes a line of the file, which is the whole private key if the file has lost its line breaks.
#[cfg(feature = "sqlx")]
fn without_pem(error: &sqlx::Error) -> Option<sqlx::Error> {
    const DAMAGED: &str = "a section of a PEM file is damaged; check that the file has its line breaks";

    let is_quoted = |cause: &dyn fmt::Display| cause.to_string().contains("section");
    match error {
        sqlx::Error::Configuration(cause) if is_quoted(cause) => {
            Some(sqlx::Error::Configuration(DAMAGED.into()))
        }
        sqlx::Error::Tls(cause) if is_quoted(cause) => Some(sqlx::Error::Tls(DAMAGED.into())),
        _ => None,
    }
}

/// Returns `true` if retrying after `error` cannot help. The codes are listed one by one, because a
/// SQLSTATE class can also contain temporary errors. Class 42, for example, includes a missing
/// table, which the next call creates, and MySQL's limits on connections.
#[cfg(feature = "sqlx")]
fn is_permanent(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::PoolClosed | sqlx::Error::Configuration(_) | sqlx::Error::InvalidArgument(_) => true,
        sqlx::Error::Database(_) => {
            pg::is_login_rejected(error)
                || pg::is(error, &[pg::UNKNOWN_SCHEMA, pg::INSUFFICIENT_PRIVILEGE, pg::UNKNOWN_COLUMN])
                || pg::is_unencodable(error)
                || my::is_login_rejected(error)
                || my::is_access_denied(error)
                || my::number(error) == Some(my::UNKNOWN_COLUMN)
        }
        _ => is_tls_mistake(error),
    }
}

/// Returns `true` if `error` says that a certificate or a key was rejected, or that TLS is not
/// available. This function matches on the text, because the type of the error depends on the TLS
/// library that the application has chosen. Some libraries also report a broken connection as `Tls`.
#[cfg(feature = "sqlx")]
pub(crate) fn is_tls_mistake(error: &sqlx::Error) -> bool {
    let words: &[&str] = match error {
        sqlx::Error::Tls(_) => {
            &["certificate", "support", "key", "base64", "section", "dns name", "trust anchor"]
        }
        sqlx::Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            &["certificate", "unknownca"]
        }
        _ => return false,
    };
    let text = error.to_string().to_ascii_lowercase();
    words.iter().any(|word| text.contains(word))
}

impl fmt::Debug for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.error, f)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe(&*self.error))
    }
}

/// Returns the message of `error`, followed by advice if it is about a rejected login or a certificate without a key.
fn describe(error: &(dyn StdError + 'static)) -> String {
    #[cfg(feature = "sqlx")]
    if let Some(advice) = error.downcast_ref().and_then(login::advice) {
        return shorten(error).trim_end_matches('.').to_owned() + advice;
    }
    #[cfg(feature = "sqlx")]
    if let Some(sqlx::Error::Configuration(cause)) = error.downcast_ref()
        && cause.to_string().contains("must be given together")
    {
        return shorten(error)
            + "; if `sslcert` names the server's authority, as it does for Prisma, rename it to `sslrootcert` for \
               PostgreSQL or to `ssl-ca` for MySQL";
    }
    shorten(error)
}

/// Returns the message of `error` with a bounded length. sqlx appends a line number of PostgreSQL's own
/// source code, which is left out because readers would look for that line in their SQL.
fn shorten(error: &(dyn StdError + 'static)) -> String {
    let message = error.to_string();
    #[cfg(feature = "postgres")]
    if !error.is::<Error>()
        && let Some(sqlx::Error::Database(reply)) =
            error.downcast_ref().or_else(|| error.source()?.downcast_ref())
        && let Some(line) = reply.try_downcast_ref().and_then(sqlx::postgres::PgDatabaseError::line)
        && let Some((before, after)) = message.rsplit_once(&format!(" at line {line}"))
    {
        return bounded(&format!("{before}{after}"));
    }
    bounded(&message)
}
