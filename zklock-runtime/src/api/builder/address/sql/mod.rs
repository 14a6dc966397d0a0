//! Handles the PostgreSQL and MySQL addresses that sqlx reads differently from other clients.
//!
//! sqlx ignores each parameter that it does not know. [`for_driver`] therefore translates the parameters of other
//! clients, or drops them if they affect neither the locks nor the protection of the connection. `verification`
//! finds the TLS mode that an address asks for, and `refusal` explains the parameters that remain. `plain_text`
//! refuses an address that would lose its TLS.

pub(in crate::api::builder) mod plain_text;
mod refusal;
#[cfg(test)]
mod tests;
mod verification;

use std::time::Duration;

use self::verification::Verification;
use crate::typed::{UrlParts, unescaped};

/// The parameters that sqlx 0.9 reads from the addresses of both databases.
const COMMON: &str = "sslmode ssl-mode ssl-ca sslcert ssl-cert sslkey ssl-key statement-cache-capacity";
const POSTGRES: &str =
    "sslrootcert ssl-root-cert host hostaddr port dbname user password application_name options";
const MYSQL: &str = "sslca charset collation tls-sni-servername socket timezone time-zone";

/// The hints for a client's own pool. Prisma reads the first seven, in `parse_query_params` of its crate quaint.
/// Supabase's addresses for Vercel have `supa` or `workaround`, which no database client reads.
const POOL_HINTS: &str = "connection_limit pool_timeout socket_timeout max_connection_lifetime \
    max_idle_connection_lifetime statement_cache_size pgbouncer supa workaround";

/// Returns `url` in a form that sqlx can parse. Addresses of other stores stay as they are.
pub(super) fn adapt(url: String) -> String {
    SqlAddress::parse(&url).and_then(|address| address.without_empty_host()).unwrap_or(url)
}

/// Rewrites a normalized `url` so that sqlx does what it asks for, or returns the reason to refuse it. Addresses of
/// other stores stay as they are.
pub(in crate::api::builder) fn for_driver(url: &str) -> Result<String, String> {
    let (used, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
    let Some(address) = SqlAddress::parse(used) else { return Ok(url.to_owned()) };
    refusal::check(&address, fragment)?;

    let verification = Verification::asked_by(&address);
    let kept = address
        .parameters()
        .filter(|parameter| address.sqlx_reads(&parameter.name) && !verification.replaces(parameter))
        .map(|parameter| parameter.text);
    let query: Vec<_> = kept.chain(verification.parameters()).collect();

    let location = used.split('?').next().unwrap_or_default();
    let separator = if query.is_empty() { "" } else { "?" };
    Ok(format!("{location}{separator}{}{fragment}", query.join("&")))
}

/// Returns the `connect_timeout` in `url`. For libpq and Prisma, zero means no limit, so the default applies then.
pub(in crate::api::builder) fn connect_timeout(url: &str) -> Option<Duration> {
    let address = SqlAddress::parse(url.split('#').next()?)?;
    let seconds: u32 = address.value(&["connect_timeout"])?.parse().ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()))
}

/// The address of a PostgreSQL or MySQL server.
struct SqlAddress<'a> {
    parts: UrlParts<'a>,
}

/// One parameter of an address, with its decoded name and value.
struct Parameter<'a> {
    /// The parameter as it was typed.
    text: &'a str,
    name: String,
    value: String,
}

impl<'a> SqlAddress<'a> {
    /// Returns `None` unless `url` is the address of a PostgreSQL or MySQL server.
    fn parse(url: &'a str) -> Option<Self> {
        let parts = UrlParts::split(url)?;
        ["postgres", "postgresql", "mysql", "mariadb"].contains(&parts.scheme).then_some(Self { parts })
    }

    /// Moves the login and the port into the query if the address has no host, as in
    /// `postgres://app@/shop?host=/run/postgresql`. psql accepts that form, but sqlx's URL parser does
    /// not. Returns `None` for all other addresses.
    fn without_empty_host(&self) -> Option<String> {
        let UrlParts { scheme, login, hosts, path, query } = self.parts;
        let port = if hosts.is_empty() { "" } else { hosts.strip_prefix(':')? };
        let needs_change = self.is_postgres() && !(login.is_empty() && port.is_empty());
        if !needs_change || self.may_split_password() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let (user, password) = self.parts.user_and_password();
        let moved = [("user", user), ("password", password), ("port", port)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty());
        let encode = |value: &str| {
            value.replace('&', "%26").replace('+', "%2B").replace('#', "%23").replace('@', "%40")
        };
        let moved = moved.map(|(key, value)| format!("{key}={}", encode(value)));
        let query: Vec<_> = moved.chain((!query.is_empty()).then(|| query.to_owned())).collect();
        Some(format!("{scheme}://{path}?{}", query.join("&")))
    }

    fn sqlx_reads(&self, name: &str) -> bool {
        let is_setting = self.is_postgres() && name.starts_with("options[") && name.ends_with(']');
        let own = if self.is_postgres() { POSTGRES } else { MYSQL };
        is_setting || COMMON.split(' ').chain(own.split(' ')).any(|known| known == name)
    }

    /// Returns whether sqlx reads `parameter`, or [`for_driver`] may translate or drop it.
    fn accepts(&self, parameter: &Parameter<'_>) -> bool {
        if verification::asks_for_full(self, parameter) {
            return !self.value(verification::MODE).is_some_and(|mode| verification::is_disabled(&mode));
        }

        match (&*parameter.name, &*parameter.value) {
            ("connect_timeout", seconds) => seconds.parse::<i32>().is_ok(),
            // zklock's heartbeats notice a dead connection, and sqlx always uses UTF-8.
            (
                "keepalives"
                | "keepalives_idle"
                | "keepalives_interval"
                | "keepalives_count"
                | "tcp_user_timeout",
                number,
            ) => self.is_postgres() && number.parse::<u32>().is_ok(),
            ("client_encoding", name) => {
                self.is_postgres() && name.replace('-', "").eq_ignore_ascii_case("utf8")
            }
            // These values demand no protection.
            ("channel_binding" | "gssencmode", "prefer" | "disable") => self.is_postgres(),
            ("sslaccept", "accept_invalid_certs") => true,
            // Any other character may be a mistyped separator, and the parameter after it would be dropped too.
            (name, value) if POOL_HINTS.split(' ').any(|hint| hint == name) => {
                value.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'))
            }
            (name, _) => self.sqlx_reads(name),
        }
    }

    /// Returns the value of the last parameter that has one of `names`, which is the one that sqlx uses.
    fn value(&self, names: &[&str]) -> Option<String> {
        Some(self.parameters().filter(|parameter| names.contains(&&*parameter.name)).last()?.value)
    }

    fn parameters(&self) -> impl Iterator<Item = Parameter<'a>> {
        self.parts.query.split('&').filter(|text| !text.is_empty()).map(Parameter::parse)
    }

    /// Returns `true` if an unescaped `/` or `?` in the password may have ended the login early.
    fn may_split_password(&self) -> bool {
        self.parts.path.contains('@') || self.parts.query.contains('@')
    }

    fn is_postgres(&self) -> bool {
        self.parts.scheme.starts_with("postgres")
    }
}

impl<'a> Parameter<'a> {
    fn parse(text: &'a str) -> Self {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        // The URL parser of sqlx skips tabs and line breaks.
        let value = value.replace(['\t', '\n', '\r'], "");
        Self { text, name: unescaped(name).unwrap_or_default(), value: unescaped(&value).unwrap_or(value) }
    }
}
