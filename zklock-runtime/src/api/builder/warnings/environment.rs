//! Checks the environment variables that the drivers read.

use std::env;

use super::warn_once;
use crate::typed::Slip;

/// Checks the variables from which sqlx takes the defaults of a PostgreSQL connection.
/// A variable is skipped if `url` overrides it. The address of a pool is unknown, so without a `url`,
/// only empty variables are skipped.
#[cfg(feature = "postgres")]
pub(in crate::api::builder) fn check_postgres(url: Option<&str>) {
    let applies = |name: &str| match url {
        Some(url) => !overrides(url, name),
        None => env::var_os(name).is_some_and(|value| !value.is_empty()),
    };

    if applies("PGSSLMODE") && url.and_then(invalid_ssl_mode).is_none() {
        check_parsed::<sqlx::postgres::PgSslMode>(
            "PGSSLMODE",
            "the connection may be unencrypted; write disable, allow, prefer, require, verify-ca or verify-full",
        );
    }
    if applies("PGPORT") {
        check_parsed::<u16>("PGPORT", "another server may be used; write a port number");
    }
    if applies("PGHOSTADDR") {
        check_parsed::<std::net::IpAddr>("PGHOSTADDR", "another server may be used; write an IP address");
    }

    for name in ["PGHOST", "PGDATABASE", "PGUSER", "PGPASSFILE"] {
        if applies(name) {
            check(name, Slip::in_name);
        }
    }

    // These variables may contain the lines of a PEM file instead of its name.
    for name in ["PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY"] {
        check(name, |value| {
            let is_pem = value.trim_start().starts_with("-----BEGIN");
            if is_pem { None } else { Slip::in_name(value) }
        });
    }

    check("PGOPTIONS", |value| Slip::in_name(value.trim_ascii()));
    if applies("PGPASSWORD") {
        check("PGPASSWORD", Slip::in_secret);
    }
}

/// Returns the reason to refuse `url`, if it would take its TLS mode from a `PGSSLMODE` that sqlx ignores.
#[cfg(feature = "postgres")]
pub(in crate::api::builder) fn invalid_ssl_mode(url: &str) -> Option<String> {
    if !url.starts_with("postgres") || overrides(url, "PGSSLMODE") {
        return None;
    }

    let value = read("PGSSLMODE").filter(|value| !value.is_empty())?;
    value.parse::<sqlx::postgres::PgSslMode>().is_err().then(|| {
        let mistake = Slip::in_name(&value).map_or("an invalid value".to_owned(), |slip| slip.to_string());
        format!(
            "the variable PGSSLMODE has {mistake}, so the connection could be unencrypted; write disable, allow, \
             prefer, require, verify-ca or verify-full"
        )
    })
}

/// Returns `true` if `url` has the setting whose default comes from `variable`.
fn overrides(url: &str, variable: &str) -> bool {
    let without_fragment = url.split('#').next().unwrap_or_default();
    let Some(parts) = crate::typed::UrlParts::split(without_fragment) else { return false };
    let (user, password) = parts.user_and_password();
    let has = |start: &str| parts.query.split('&').any(|option| option.starts_with(start));

    match variable {
        "PGSSLMODE" => has("sslmode=") || has("ssl-mode="),
        "PGPORT" => {
            has("port=") || parts.hosts.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        }
        "PGHOSTADDR" => has("hostaddr="),
        "PGHOST" => has("host=") || !parts.hosts.is_empty(),
        "PGDATABASE" => has("dbname=") || !parts.name().is_empty(),
        "PGUSER" => has("user=") || !user.is_empty(),
        "PGPASSWORD" => has("password=") || !password.is_empty(),
        _ => false,
    }
}

/// Checks the variables that replace the system's trusted certificates.
pub(super) fn check_certificates() {
    check("SSL_CERT_FILE", Slip::in_name);
    check("SSL_CERT_DIR", Slip::in_name);
}

/// Checks a variable that sqlx silently ignores unless it is a valid `T`.
fn check_parsed<T: std::str::FromStr>(name: &str, consequence: &str) {
    if let Some(value) = read(name).filter(|value| value.parse::<T>().is_err()) {
        let other = if value.is_empty() { "an empty value" } else { "an invalid value" };
        let mistake = Slip::in_name(&value).map_or_else(|| other.to_owned(), |slip| slip.to_string());
        warn_once(&format!("the variable {name} has {mistake} and is ignored, so {consequence}"));
    }
}

fn check(name: &str, find: fn(&str) -> Option<Slip>) {
    if let Some(slip) = read(name).as_deref().and_then(find) {
        warn_once(&format!("the variable {name} has {slip}, which counts as part of its value"));
    }
}

fn read(name: &str) -> Option<String> {
    let value = env::var_os(name)?.into_string();
    value.inspect_err(|_| warn_once(&format!("the variable {name} is not UTF-8, and may be ignored"))).ok()
}
