//! Handles the PostgreSQL and MySQL addresses that sqlx reads differently from other clients.

use crate::typed::{UrlParts, is_password_key, unescaped};

/// The parameters that sqlx 0.9 reads from the addresses of both databases.
const COMMON: &str = "sslmode ssl-mode ssl-ca sslcert ssl-cert sslkey ssl-key statement-cache-capacity";
const POSTGRES: &str =
    "sslrootcert ssl-root-cert host hostaddr port dbname user password application_name options";
const MYSQL: &str = "sslca charset collation tls-sni-servername socket timezone time-zone";

/// Returns `url` in a form that sqlx accepts. Addresses of other stores stay as they are.
pub(super) fn adapt(url: String) -> String {
    SqlAddress::parse(&url).and_then(|address| address.without_empty_host()).unwrap_or(url)
}

/// Describes the first parameter in `url` that sqlx would ignore, and says how to correct it. zklock corrects
/// nothing itself, because the correction could select other locks.
pub(in crate::api::builder) fn ignored_parameter(url: &str) -> Option<String> {
    let (used, fragment) = url.split_once('#').unwrap_or((url, ""));
    let address = SqlAddress::parse(used)?;
    if fragment.contains('=') {
        return Some(
            "a `#` ends it before a parameter; remove that text, or write the `#` as %23".to_owned(),
        );
    }

    let mut may_be_secret = SqlAddress::parse(url)?.may_split_password();
    for ((name, value), number) in address.parameters().zip(1_usize..) {
        if !address.is_known(name) {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
            return Some(if is_plain && !may_be_secret {
                format!("its parameter `{name}` would be ignored; {}", address.advice(name))
            } else {
                format!(
                    "its parameter number {number} would be ignored; correct or remove it, or write an `&` in a \
                     password as %26"
                )
            });
        }

        let mut appended = value.split('?').skip(1).filter_map(|text| text.split_once('='));
        if appended.any(|(name, _)| address.is_known(name)) {
            return Some(format!(
                "the text after its second `?` would be part of its parameter number {number}; separate \
                 parameters with `&`, or write the `?` as %3F"
            ));
        }
        may_be_secret |= is_password_key(name);
    }
    None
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

    /// Returns whether sqlx reads the parameter `name`, which may have percent escapes.
    fn is_known(&self, name: &str) -> bool {
        let name = unescaped(name).unwrap_or_default();
        let is_setting = self.is_postgres() && name.starts_with("options[") && name.ends_with(']');
        let own = if self.is_postgres() { POSTGRES } else { MYSQL };
        is_setting || COMMON.split(' ').chain(own.split(' ')).any(|known| known == name)
    }

    /// Says what to write instead of the unknown parameter `name`.
    fn advice(&self, name: &str) -> &'static str {
        let is_about_tls = ["ssl", "tls"].iter().any(|word| name.to_ascii_lowercase().contains(word));
        match name {
            "schema" | "search_path" | "currentSchema" if self.is_postgres() => {
                "remove it to keep the present locks. To select a schema, stop all processes, and write \
                 `options=-c%20search_path=SCHEMA`"
            }
            "target_session_attrs" => "remove it, and name only the primary instead of several hosts",
            _ if is_about_tls && self.is_postgres() => {
                "remove it, and set TLS with `sslmode=verify-full`, `sslrootcert`, `sslcert` and `sslkey`"
            }
            _ if is_about_tls => {
                "remove it, and set TLS with `ssl-mode=verify_identity`, `ssl-ca`, `ssl-cert` and `ssl-key`"
            }
            _ => "remove it, or correct its spelling",
        }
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

    #[test]
    fn an_ignored_parameter_is_named() {
        for (url, text) in [
            ("postgres://db/shop?sslmode=require&schema=a", "`schema` would be ignored"),
            ("postgres://db/shop?sslMode=require", "`sslmode=verify-full`"),
            ("postgres://db/shop?options[a=b", "number 1 would be ignored"),
            ("postgres://db/shop?password=a&b", "number 2 would be ignored"),
            ("postgres://db/shop#live?sslmode=require", "`#`"),
            ("postgres://db/shop?application_name=a?sslmode=require", "second `?`"),
            ("mysql://db/shop?useSSL=true", "`ssl-mode=verify_identity`"),
            ("mariadb://db/shop?socket=/a&host=b", "`host` would be ignored"),
        ] {
            assert!(ignored_parameter(url).is_some_and(|reason| reason.contains(text)), "{url}");
        }
    }

    #[test]
    fn parameters_that_sqlx_reads_are_accepted() {
        for url in [
            "postgres://db/shop?",
            "postgres://db/shop?sslmode=require&options[a]=b&options%5Bc%5D=d&",
            "postgres://db/shop?options=-c%20a=b&password=what?a=b # live",
            "mysql://db/shop?ssl-mode=REQUIRED&socket=/a",
            "redis://cache?prefix=shop",
        ] {
            assert_eq!(ignored_parameter(url), None, "{url}");
        }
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
            let shown = format!("{:?} {}", ignored_parameter(&url), super::super::without_secrets(&url));
            prop_assert!(!shown.contains('Z'), "{} is shown as {}", url, shown);
        }
    }
}
