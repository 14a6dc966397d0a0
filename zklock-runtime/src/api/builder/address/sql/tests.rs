use proptest::{prelude::*, sample::select, test_runner::RngSeed};

use super::*;

fn ignored_parameter(url: &str) -> Option<String> {
    for_driver(url).err()
}

#[test]
fn the_addresses_of_providers_are_translated() {
    for (scheme, typed, translated) in [
        // Neon
        ("postgresql", "sslmode=require&channel_binding=require", "sslmode=verify-full"),
        (
            "postgresql",
            "connect_timeout=15&options=endpoint%3Da&sslmode=require",
            "options=endpoint%3Da&sslmode=require",
        ),
        // Supabase
        ("postgres", "sslmode=require&supa=base-pooler.x", "sslmode=require"),
        ("postgres", "workaround=supabase-pooler.vercel&sslmode=require", "sslmode=require"),
        // Prisma
        ("postgres", "pgbouncer=true&port=1&connection_limit=1&pool_timeout=0", "port=1"),
        ("mysql", "sslaccept=strict&socket_timeout=5", "ssl-mode=verify_identity"),
        ("mysql", "sslaccept=accept_invalid_certs&ssl-mode=REQUIRED", "ssl-mode=REQUIRED"),
        // libpq
        ("postgres", "sslmode=verify-full&sslrootcert=system", "sslmode=verify-full"),
        ("postgres", "sslrootcert=system&gssencmode=disable", "sslmode=verify-full"),
        ("postgres", "sslmode=require\n&sslrootcert=a#b", "sslrootcert=a&sslmode=verify-ca#b"),
        ("postgres", "sslmode=require&sslrootcert=&channel_binding=prefer", "sslmode=require&sslrootcert="),
        ("postgres", "keepalives=1&keepalives_idle=30&client_encoding=utf8&port=1", "port=1"),
        ("postgres", "client_encoding=UTF-8&tcp_user_timeout=5000&port=1", "port=1"),
        // MySQL's client
        ("mysql", "ssl-mode=REQUIRED&ssl-ca=a", "ssl-ca=a&ssl-mode=verify_ca"),
        ("mysql", "ssl-ca=a", "ssl-ca=a&ssl-mode=verify_ca"),
        ("mysql", "ssl-mode=DISABLED&ssl-ca=a", "ssl-mode=DISABLED&ssl-ca=a"),
    ] {
        let address = for_driver(&format!("{scheme}://db/shop?{typed}")).unwrap();
        assert_eq!(address, format!("{scheme}://db/shop?{translated}"));
    }
}

#[test]
fn the_connect_timeout_is_in_seconds_and_always_has_a_limit() {
    for (value, seconds) in [("15", Some(15)), ("3#a", Some(3)), ("0", None), ("-1", None)] {
        let url = format!("postgres://db?connect_timeout={value}");
        assert_eq!(
            (connect_timeout(&url), ignored_parameter(&url)),
            (seconds.map(Duration::from_secs), None)
        );
    }
}

#[test]
fn an_ignored_parameter_is_named() {
    for (url, text) in [
        ("postgres://db/shop?sslmode=require&schema=a", "`schema` would be ignored"),
        ("postgres://db/shop?sslMode=require", "`sslmode=verify-full&"),
        ("postgres://db/shop?options[a=b", "number 1 would be ignored"),
        ("postgres://db/shop?password=a&b", "number 2 would be ignored"),
        ("postgres://db/shop#live?sslmode=require", "`#`"),
        ("postgres://db/shop?application_name=a?sslmode=require", "second `?`"),
        ("mysql://db/shop?useSSL=true", "`ssl-mode=verify_identity&"),
        ("mysql://db/shop?user=me&password=a&useSSL=true", "`ssl-mode=verify_identity&"),
        ("postgres://db/shop?a=1&schema=b&c=2", "`a`, `c` would be ignored"),
        ("postgres://db/shop?a=1&schema=b&c=2", "`schema` would be ignored"),
        ("postgres://db/shop?sslmode=disable&channel_binding=require", "`sslmode=verify-full&"),
        ("postgres://db/shop?sslmode=disable&sslrootcert=system", "`sslmode=verify-full&"),
        ("postgres://db/shop?chanel_binding=require", "`sslmode=verify-full&"),
        ("postgres://db/shop?pgbouncer=true;sslmode=require", "`sslmode=verify-full&"),
        ("postgres://db/shop?sslmode=require?pgbouncer=true", "second `?`"),
        ("postgres://db/shop?keepalives=1;sslmode=require", "`sslmode=verify-full&"),
        ("postgres://db/shop?client_encoding=latin1", "`client_encoding` would be ignored"),
        ("postgres://db/shop?sslcrl=a", "cannot enforce"),
        ("postgres://db/shop?gssencmode=require", "cannot enforce"),
        ("mysql://db/shop?useSSL=false", "`useSSL` would be ignored; remove it"),
        ("postgres://db/shop?connect_timeout=5s", "number of seconds"),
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

#[cfg(all(feature = "postgres", feature = "mysql"))]
mod tls {
    use super::{for_driver, plain_text::*};

    const WITH_TLS: bool = true;
    const WITHOUT_TLS: bool = false;

    fn refusal(url: &str, has_tls: bool) -> Option<&'static str> {
        weakened_tls(url, &for_driver(url).unwrap(), has_tls)
    }

    #[test]
    fn an_address_that_would_lose_its_tls_is_refused_except_on_loopback() {
        for (form, has_tls, cause) in [
            ("postgres://HOST/shop&sslmode=require", WITH_TLS, "wrong separator"),
            ("postgres://HOST/shop？sslmode＝require", WITH_TLS, "wrong separator"),
            ("postgres://HOST/shop?sslrootcert=a;sslmode=verify-full", WITH_TLS, "wrong separator"),
            (
                "postgres://HOST/shop?sslmode=require&application_name=a,sslMode=verify-ca",
                WITH_TLS,
                "wrong separator",
            ),
            ("postgres://HOST/shop?sslmode=verify-full&ssl-mode=require", WITH_TLS, "stronger"),
            ("mysql://HOST/shop?ssl-mode=REQUIRED&sslmode=disabled", WITH_TLS, "stronger"),
            ("postgres://HOST/shop?sslrootcert=a", WITHOUT_TLS, "`sqlx-tls`"),
            ("mysql://HOST/shop?ssl-cert=a&ssl-key=b", WITHOUT_TLS, "`sqlx-tls`"),
        ] {
            for host in ["db.invalid", "192.0.2.1:5432", "[2001:db8::1]", "localhost.invalid"] {
                let url = form.replace("HOST", host);
                assert!(refusal(&url, has_tls).is_some_and(|reason| reason.contains(cause)), "{url}");
            }
            for host in ["localhost", "127.0.0.2:5432", "[::1]", "[::ffff:127.0.0.1]"] {
                assert_eq!(refusal(&form.replace("HOST", host), has_tls), None, "{form} {host}");
            }
        }
    }

    #[test]
    fn an_address_that_gets_what_it_asks_for_is_accepted() {
        for (url, has_tls) in [
            ("postgres://app:xsslmode=y@db.invalid/shop", WITH_TLS),
            ("postgres://db.invalid/shop", WITHOUT_TLS),
            ("postgres://db.invalid/shop", WITH_TLS),
            ("mysql://db.invalid/shop", WITHOUT_TLS),
            ("postgres://db.invalid/shop?sslmode=disable", WITHOUT_TLS),
            ("postgres://db.invalid/shop?sslmode=require&sslmode=verify-full", WITH_TLS),
            ("postgres://db.invalid/shop?sslmode=require&sslmode=require", WITH_TLS),
            ("postgres://db.invalid/shop?password=sslmode%3D", WITH_TLS),
            ("postgres:///shop?host=/run/postgresql&application_name=a;sslmode=require", WITHOUT_TLS),
            ("postgres://%2Frun%2Fpostgresql/shop?sslrootcert=a", WITHOUT_TLS),
            ("mysql://db.invalid/shop?socket=/run/mysqld.sock&ssl-cert=a", WITHOUT_TLS),
        ] {
            assert_eq!(refusal(url, has_tls), None, "{url}");
        }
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

    /// sqlx's own parser says what the address meant before, and what it means after the translation.
    #[cfg(feature = "postgres")]
    #[test]
    fn a_translation_keeps_the_target_and_gives_the_protection_asked_for(
        parameters in proptest::collection::vec(select(&[
            "sslmode=disable", "sslmode=prefer", "ssl-mode=REQUIRE", "ssl%6Dode=re%71uire", "sslmode=verify-ca",
            "sslmode=verify-full", "sslrootcert=ca.pem", "ssl-ca=ca.pem", "sslrootcert=system", "sslaccept=strict",
            "channel_binding=require", "channel_binding=prefer", "pgbouncer=true", "connect_timeout=3", "",
            "dbname=other", "host=other", "options=-c%20search_path%3Da", "password=a+b",
        ][..]), 0..6),
    ) {
        use sqlx::{ConnectOptions as _, postgres::{PgConnectOptions, PgSslMode}};

        let typed = format!("postgres://me@db/shop?{}", parameters.join("&"));
        let before: PgConnectOptions = typed.parse().unwrap();
        let has = |texts: &[&str]| texts.iter().any(|text| parameters.contains(text));
        let asks_for_full = has(&["sslrootcert=system", "sslaccept=strict", "channel_binding=require"]);
        let Ok(url) = for_driver(&typed) else {
            prop_assert!(asks_for_full && matches!(before.get_ssl_mode(), PgSslMode::Disable));
            return Ok(());
        };

        let after: PgConnectOptions = url.parse().unwrap();
        let expected = match before.get_ssl_mode() {
            _ if asks_for_full => PgSslMode::VerifyFull,
            PgSslMode::Require if has(&["sslrootcert=ca.pem", "ssl-ca=ca.pem"]) => PgSslMode::VerifyCa,
            mode => mode,
        };
        prop_assert_eq!(format!("{:?}", after.get_ssl_mode()), format!("{expected:?}"));

        let rest = |options: PgConnectOptions| {
            format!("{:?}", options.ssl_mode(PgSslMode::Allow).ssl_root_cert(""))
        };
        let authority = |options: &PgConnectOptions| {
            let url = options.to_url_lossy();
            url.query_pairs().find(|(name, _)| name == "sslrootcert").map(|(_, file)| file.into_owned())
        };
        prop_assert_eq!(authority(&after), authority(&before).filter(|file| file != "file: system"));
        prop_assert_eq!(rest(after), rest(before));

        let address = SqlAddress::parse(&url).unwrap();
        prop_assert!(address.parameters().all(|parameter| address.sqlx_reads(&parameter.name)));
    }

    #[test]
    fn no_part_of_a_password_is_named(
        form in select(&["postgres://me:{}@db/shop", "postgres://me:{}@/shop", "mysql://db/shop?password={}"][..]),
        password in "(Z|[@:/?#=&,]){0,6}Z",
    ) {
        let url = super::super::normalize(&form.replace("{}", &password));
        let shown = format!("{:?} {}", ignored_parameter(&url), crate::typed::without_secrets(&url));
        prop_assert!(!shown.contains('Z'), "{} is shown as {}", url, shown);
    }
}
