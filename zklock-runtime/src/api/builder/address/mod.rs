//! Handles lock store addresses as people type them, and keeps their passwords out of messages.

#[cfg(any(feature = "postgres", feature = "mysql"))]
mod sql;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) use self::sql::{connect_timeout, for_driver, plain_text};
use crate::{
    error::Error,
    typed::{
        Slip, before_positional_fields, has_password_option, is_blank, is_quote, is_windows_path,
        may_be_base64, mentions_security, split_scheme, without_secrets,
    },
};

/// The URL schemes for which `normalize` removes surrounding blanks and corrects the case.
/// ZooKeeper's `zk` is left out, because its parser refuses such mistakes and explains them.
const SCHEMES: [&str; 10] = [
    "memory",
    "postgres",
    "postgresql",
    "mysql",
    "mariadb",
    "sqlite",
    "redis",
    "rediss",
    "valkey",
    "valkeys",
];

/// Returns `true` for a Redis scheme that names a way to connect, such as `redis+sentinel`.
fn is_redis_form(scheme: &str) -> bool {
    scheme.split_once('+').is_some_and(|(base, form)| {
        ["redis", "rediss", "valkey", "valkeys"].contains(&base)
            && ["sentinel", "cluster", "unix"].contains(&form)
    })
}

/// Removes the blanks around `url`, converts its scheme to lower case, and gives a database's address
/// the form that sqlx accepts.
pub(super) fn normalize(url: &str) -> String {
    let trimmed = url.trim_start_matches(is_blank).trim_ascii_end();
    let Some((scheme, rest)) = trimmed.split_once(':') else { return url.to_owned() };
    let scheme = scheme.to_ascii_lowercase();
    if !SCHEMES.contains(&&*scheme) && !is_redis_form(&scheme) {
        return url.to_owned();
    }

    let url = format!("{scheme}:{rest}");
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    let url = sql::adapt(url);
    url
}

/// Refuses an SQLite address that ends with blanks, if a file with exactly that name exists. [`normalize`]
/// would select another lock file, which lacks the locks and job records that are stored in this one (G1).
#[cfg(feature = "sqlite")]
pub(super) fn check_trailing_blanks(url: &str) -> Result<(), Error> {
    let trimmed = url.trim_ascii_end();
    if trimmed == url || !is_existing_sqlite_file(url) {
        return Ok(());
    }

    let blanks = utf8_percent_encode(&url[trimmed.len()..], NON_ALPHANUMERIC);
    Err(Error::config(format!(
        "the file name in {url:?} ends with a blank or a line break, and a database or a lock file with that \
         name exists. To keep using it, write \"{trimmed}{blanks}\"; a line break is written as %0A. To use \
         {trimmed:?}, which has other locks, first stop all processes"
    )))
}

/// Returns `true` if an SQLite database or lock file exists under the name in `url`.
#[cfg(feature = "sqlite")]
fn is_existing_sqlite_file(url: &str) -> bool {
    let Ok(options) = url.parse::<sqlx::sqlite::SqliteConnectOptions>() else { return false };
    let Some(file) = crate::typed::sqlite_file(&options) else { return false };
    let mut locks = file.as_os_str().to_owned();
    locks.push("-locks");
    url.starts_with("sqlite:")
        && !url.contains('?')
        && (file.exists() || std::path::Path::new(&locks).exists())
}

/// Checks whether a database driver would mistake part of the password in `url` for a host, a
/// database name or an option, and returns an explanation if so. The caller must then hide the
/// errors of the driver and the server, because they could quote that part of the password.
pub(super) fn misplaced_password(url: &str) -> Option<&'static str> {
    let (scheme, rest) = split_scheme(url);
    if scheme.starts_with("sqlite") {
        return None;
    }

    let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (path, query) = tail.split_once('?').unwrap_or((tail, ""));
    let options = || query.split('&').map(|option| option.split_once('=').unwrap_or((option, "")));
    if path.contains('@') || options().any(|(key, _)| key.contains('@')) {
        return Some(
            "it has an `@` after its host; in a password, write `/` as %2F, `?` as %3F and `#` as %23",
        );
    }

    if authority
        .rsplit_once(['@', '＠'])
        .is_some_and(|(login, _)| login.contains('：') && !login.contains(':'))
    {
        return Some("its login has a full-width colon; write `:` before the password");
    }

    let host = authority.rsplit('@').next().unwrap_or_default();
    let mut values = options().filter(|(key, _)| *key != "password").map(|(_, value)| value);
    (has_password_option(host) || has_password_option(path) || values.any(has_password_option))
        .then_some("its password is in the wrong place; write \"scheme://user:password@host/database\"")
}

/// Returns advice for an address that no store accepts, if its mistake is a common one.
pub(super) fn advice(url: &str) -> Option<String> {
    let url = url.trim_matches(is_blank);
    let lower = url.to_ascii_lowercase();
    let (scheme, rest) = lower.split_once(':').unwrap_or(("", &lower));
    let is_file = [".db", ".sqlite", ".sqlite3"].iter().any(|extension| lower.ends_with(extension))
        || ["./", "../"].iter().any(|start| url.starts_with(start));
    let keep_tls = advice_to_keep_tls(url);

    Some(if url.is_empty() {
        "it is empty; check the variable or the setting that supplies the URL".to_owned()
    } else if may_be_base64(url) {
        "it may still be in base64; decode it, for example with `base64 -d`".to_owned()
    } else if url.starts_with(is_quote) {
        "remove the quotes around it".to_owned()
    } else if scheme == "jdbc" {
        format!("remove the prefix `jdbc:`, as in \"postgres://user:password@host/database\"{keep_tls}")
    } else if let Some(scheme) = scheme_after_prefix(&lower) {
        // Any later word of the prefix may be a password, as in `PGPASSWORD=secret psql`.
        let word = url.split_inclusive(|c: char| !c.is_alphanumeric() && !"_-".contains(c)).next()?;
        format!("it starts with {:?}; remove all text before `{scheme}`, and any quotes", word.trim_end())
    } else if let Some(slip @ (Slip::Variable | Slip::FullWidth)) = Slip::in_name(&without_secrets(url)) {
        format!("it has {slip}")
    } else if let Some((base, driver)) = scheme.split_once('+')
        && SCHEMES.contains(&base)
        && !is_redis_form(scheme)
    {
        format!("remove `+{driver}` from its scheme, so that it starts with \"{base}://\"{keep_tls}")
    } else if is_redis_form(&scheme.replace('-', "+")) && scheme.contains('-') {
        format!("write `{}` instead of `{scheme}`", scheme.replace('-', "+"))
    } else if scheme == "sqlite3" || scheme == "file" {
        format!("write `sqlite:` instead of `{scheme}:`")
    } else if SCHEMES.contains(&scheme) && !["memory", "sqlite"].contains(&scheme) && !rest.starts_with("//")
    {
        format!("write two slashes after the scheme, as in \"{scheme}://host\"")
    } else if url.contains('=') && !url.contains("://") {
        format!(
            "write a URL instead of `key=value` pairs, such as \"postgres://user:password@host/database\" or \
         \"redis://:password@host:6379\"{keep_tls}"
        )
    } else if before_positional_fields(url).is_some() {
        format!(
            "write a URL instead of a list of fields, such as \"redis://:password@host:6379/0\" or \
         \"zk://host:2181,host:2181/path\"{keep_tls}"
        )
    } else if url.contains("@tcp(") {
        format!(
            "`tcp(..)` is the syntax of Go's driver; write \"mysql://user:password@host:3306/database\"{keep_tls}"
        )
    } else if is_file && !url.contains(['@', ':']) || is_windows_path(url) {
        format!("for an SQLite database, write {:?}", format!("sqlite:{}", without_secrets(url)))
    } else {
        return None;
    })
}

/// Returns what must follow the advice to rewrite `url`. The examples in that advice have no TLS settings, so a
/// reader who copies one would lose those of `url`.
pub(super) fn advice_to_keep_tls(url: &str) -> &'static str {
    if !mentions_security(url) && !url.contains("rediss") {
        return "";
    }
    "; to keep TLS, write `?sslmode=verify-full&sslrootcert=FILE` for PostgreSQL, \
     `?ssl-mode=verify_identity&ssl-ca=FILE` for MySQL, `rediss://` for Redis, or `?tls_ca=FILE` after `zk://`"
}

/// Returns the scheme of an address that follows other text, as in `DATABASE_URL=postgres://db`.
fn scheme_after_prefix(text: &str) -> Option<&str> {
    let end = text.find("sqlite:").map(|at| at + "sqlite".len()).or_else(|| text.find("://"))?;
    let (_, scheme) = text[..end].rsplit_once(|c: char| !c.is_ascii_alphanumeric() && c != '+')?;
    (SCHEMES.contains(&scheme) || is_redis_form(scheme) || scheme == "zk").then_some(scheme)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select, test_runner::RngSeed};

    use super::*;

    /// The ways in which people write a password into an address. `{}` stands for the password.
    const FORMS: [&str; 17] = [
        "cache:6379,1,{}",
        "cache:6379,{}",
        "redis://cache,1,{}",
        "postgres://me:{},1,{}@db/shop",
        "URL=postgres://me:{}@db/shop",
        "PGPASSWORD={} psql postgres://db/shop",
        "“redis://:{}@cache”",
        "postgres://me:{}@db:5432/shop",
        "redis://:{}@cache",
        "me:{}@db/shop",
        "jdbc:mysql://db/shop?user=me&password={}",
        "postgres://me@db/shop?password={}&sslmode=require",
        "redis://cache:6380,password={},ssl=True",
        "cache:6380,password={}",
        "host=db password={} dbname=shop",
        "Server=db;Pwd={};",
        " \"postgresql+asyncpg://me:{}@[::1]/shop\"",
    ];

    #[test]
    fn hosts_and_paths_are_shown() {
        for url in ["zk://a:2181,[::1]:2182/shop ", "sqlite:./x.db", "memory:", " postgres://db:5432/shop\n"]
        {
            assert_eq!(without_secrets(url), url);
        }
        assert_eq!(without_secrets("redis://me:pw@cache:6379/0?db=1"), "redis://..@cache:6379/0?..");
        assert_eq!(without_secrets("zk://a/shop%3Fsasl_password%3Dpw"), "zk://a/shop%..");
    }

    #[test]
    fn the_advice_to_rewrite_an_address_keeps_its_tls() {
        for url in [
            "jdbc:postgresql://db/shop?ssl=true",
            "host=db sslmode=require",
            "cache:6380,password=a,ssl=True",
            "redis+tls://cache",
            "me:a@tcp(db:3306)/shop?tls=true",
        ] {
            assert!(advice(url).unwrap().contains("to keep TLS"), "{url}");
        }
        assert!(!advice("jdbc:postgresql://db/shop").unwrap().contains("TLS"));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn no_part_of_a_password_is_shown(
            form in select(&FORMS[..]),
            password in "(Z|[@:/?#=&;, +.'\"\\[\\]%]|://){0,6}Z",
        ) {
            let url = form.replace("{}", &password);
            let shown = format!("{} {} {:?}", without_secrets(&url), crate::typed::shown(&url), advice(&url));
            prop_assert!(!shown.contains('Z'), "{} is shown as {}", url, shown);
        }

        #[test]
        fn an_address_in_base64_is_not_shown(url in "[ \"]?cmVkaXM6Ly86[A-Za-z0-9+/]{4,64}(\n[A-Za-z]{4})?={0,2}[%\"\n]?") {
            prop_assert_eq!([without_secrets(&url), crate::typed::shown(&url)], ["..", ".."]);
            prop_assert!(advice(&url).unwrap().contains("base64"));
        }

        #[test]
        fn blanks_and_the_case_of_the_scheme_are_ignored(
            scheme in select(&SCHEMES[..]),
            upper in 0..=5_usize,
            (before, after) in ("[ \t\n\u{feff}]{0,2}", "[ \t\r\n]{0,2}"),
            rest in "//[a-zA-Z]{1,8}/[a-zA-Z]{1,8}",
        ) {
            let typed = format!("{before}{}{}:{rest}{after}", scheme[..upper].to_uppercase(), &scheme[upper..]);
            prop_assert_eq!(normalize(&typed), format!("{scheme}:{rest}"));
        }

        #[test]
        fn no_text_causes_a_panic(url in "(sqlite:|postgres://|jdbc:)?(\\PC|[@:/?=&\\[ ]){0,20}") {
            drop((normalize(&url), without_secrets(&url), advice(&url)));
            #[cfg(feature = "sqlx")]
            let _ = misplaced_password(&url);
            #[cfg(any(feature = "postgres", feature = "mysql"))]
            drop((for_driver(&url), connect_timeout(&url)));
        }
    }
}
