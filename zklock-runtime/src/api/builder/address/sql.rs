//! Handles the PostgreSQL and MySQL addresses that sqlx reads differently from other clients.

use crate::{api::builder::warnings::warn_once, typed::UrlParts};

/// The parameters that sqlx 0.9 reads from the addresses of both databases.
const COMMON: &str = "sslmode ssl-mode ssl-ca sslcert ssl-cert sslkey ssl-key statement-cache-capacity";
const POSTGRES: &str =
    "sslrootcert ssl-root-cert host hostaddr port dbname user password application_name options";
const MYSQL: &str = "sslca charset collation tls-sni-servername socket timezone time-zone";

/// Warns about the parameters in `url` that sqlx ignores, and returns `url` in a form that sqlx
/// accepts. Addresses of other stores stay as they are.
pub(super) fn adapt(url: String) -> String {
    let Some(address) = SqlAddress::parse(&url) else { return url };
    address.warn_about_ignored_parameters();
    address.without_empty_host().unwrap_or(url)
}

/// The address of a PostgreSQL or MySQL server.
struct SqlAddress<'a> {
    parts: UrlParts<'a>,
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

    /// Warns about each parameter that sqlx ignores. Each name is reported once per process.
    fn warn_about_ignored_parameters(&self) {
        for name in self.ignored_parameters() {
            let advice = match name {
                "schema" | "search_path" | "currentSchema" if self.is_postgres() => {
                    "to select a schema, write `options=-c%20search_path=SCHEMA`, and stop all processes first if \
                     that moves the lock tables"
                }
                _ if ["ssl", "tls"].iter().any(|tls| name.to_ascii_lowercase().contains(tls)) => {
                    "it does not secure the connection; TLS is set with `sslmode`, `ssl-ca`, `sslcert` and `sslkey`"
                }
                _ => "correct its spelling, or remove it",
            };
            warn_once(&format!("the parameter `{name}` of the database address is ignored; {advice}"));
        }
    }

    /// Returns the names of the parameters that sqlx ignores. A name that could be part of a password
    /// is replaced with `..`.
    fn ignored_parameters(&self) -> Vec<&'a str> {
        let known = || COMMON.split(' ').chain(if self.is_postgres() { POSTGRES } else { MYSQL }.split(' '));
        let mut ignored = Vec::new();
        let mut may_be_secret = self.may_split_password();

        for (name, _) in self.parameters() {
            let is_setting = self.is_postgres() && name.starts_with("options[");
            if !is_setting && known().all(|known| known != name) {
                let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
                ignored.push(if is_plain && !may_be_secret { name } else { ".." });
            }
            may_be_secret |= super::is_password_key(name);
        }
        ignored
    }

    fn parameters(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let parameters = self.parts.query.split('&').filter(|parameter| !parameter.is_empty());
        parameters.map(|parameter| parameter.split_once('=').unwrap_or((parameter, "")))
    }

    /// Returns `true` if an unescaped `/` or `?` in the password may have ended the login early.
    fn may_split_password(&self) -> bool {
        self.parts.path.contains('@') || self.parts.query.contains('@')
    }

    fn is_postgres(&self) -> bool {
        self.parts.scheme.starts_with("postgres")
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select, test_runner::RngSeed};

    use super::*;

    fn ignored(url: &str) -> Vec<&str> {
        SqlAddress::parse(url).unwrap().ignored_parameters()
    }

    #[test]
    fn ignored_parameters_are_named() {
        let url = "postgres://db/shop?schema=a&sslmode=require&ssl_mode=require&options[a]=b&";
        assert_eq!(ignored(url), ["schema", "ssl_mode"]);
        assert_eq!(ignored("mysql://db/shop?useSSL=true&socket=/a&host=b"), ["useSSL", "host"]);
    }

    /// sqlx does not publish its list of parameters. An address that sets a parameter must give other
    /// options than one that does not, or an error.
    #[cfg(all(feature = "postgres", feature = "mysql"))]
    #[test]
    fn sqlx_reads_every_known_parameter() {
        fn check<O: std::str::FromStr<Err: std::fmt::Debug> + std::fmt::Debug>(url: &str, names: &str) {
            for name in COMMON.split(' ').chain(names.split(' ')) {
                let read = |url: &str| format!("{:?}", url.parse::<O>());
                assert_ne!(read(&format!("{url}?{name}=7")), read(url), "{name}");
            }
        }
        check::<sqlx::postgres::PgConnectOptions>("postgres://db", POSTGRES);
        check::<sqlx::mysql::MySqlConnectOptions>("mysql://db", MYSQL);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[cfg(feature = "postgres")]
        #[test]
        fn an_address_without_a_host_keeps_its_login_and_port(
            login in "[a-z+&=]{1,4}(:([a-z+&=:@;]|%2F|%20){1,6})?",
            port in "(:[1-9]{4})?",
            query in "(&user=other|&sslmode=disable)?",
        ) {
            let typed = format!("postgres://{login}@{port}/shop?host=db{query}");
            let changed = SqlAddress::parse(&typed).unwrap().without_empty_host().unwrap();
            let read = |url: &str| format!("{:?}", url.parse::<sqlx::postgres::PgConnectOptions>().unwrap());
            prop_assert_eq!(read(&changed), read(&format!("postgres://{login}@db{port}/shop?{query}")));
        }

        #[test]
        fn no_part_of_a_password_is_named(
            form in select(&["postgres://me:{}@db/shop", "postgres://me:{}@/shop", "mysql://db/shop?password={}"][..]),
            password in "(Z|[@:/?#=&,]){0,6}Z",
        ) {
            let url = super::super::normalize(&form.replace("{}", &password));
            let shown = format!("{:?} {}", ignored(&url), super::super::without_secrets(&url));
            prop_assert!(!shown.contains('Z'), "{} is shown as {}", url, shown);
        }
    }
}
