//! Finds a mistake in an address of the form `scheme://user:password@hosts/path?options`.
//!
//! The parts are checked before they are decoded, so a percent escape marks a character as deliberate.

use std::collections::HashMap;

use crate::typed::{Slip, UrlParts, escaped_bytes, is_password_key, unescaped};

/// Describes the first mistake in `url`. The text quotes nothing, because a password with a raw `/`
/// or `?` extends into the other parts.
pub(super) fn find_mistake(url: &str) -> Option<String> {
    let parts @ UrlParts { scheme, hosts, query, .. } = UrlParts::split(url)?;
    if scheme != "zk" && url.contains('#') {
        return Some("a `#` ends it early; remove a comment, or write the `#` as %23".to_owned());
    }

    let (user, password) = parts.user_and_password();
    let is_redis = scheme.starts_with("redis") || scheme.starts_with("valkey");
    if is_redis && password.is_empty() && !matches!(user, "" | "default") {
        return Some(
            "its login has no password, so Redis uses the default user; write `user:password@` or `:password@`"
                .to_owned(),
        );
    }

    [("its user name", user), ("its host or port", hosts), ("its path", parts.name())]
        .into_iter()
        .find_map(|(part, text)| Some(format!("{part} has {}", Slip::in_name(text)?)))
        .or_else(|| in_password(password))
        .or_else(|| in_options(query))
}

fn in_password(password: &str) -> Option<String> {
    if let Some(slip) = Slip::in_secret(password) {
        return Some(format!("its password has {slip}"));
    }
    // Encoders do not escape letters or digits, and passwords have no control characters.
    let is_accidental = |byte: u8| byte.is_ascii_alphanumeric() || byte.is_ascii_control();
    (unescaped(password).is_none() || escaped_bytes(password).any(is_accidental))
        .then(|| "a `%` in its password starts an escape; write the character itself as %25".to_owned())
}

fn in_options(query: &str) -> Option<String> {
    let mut earlier = HashMap::new();
    for (option, number) in query.split('&').zip(1_usize..) {
        if let Some(slip) = option.split('=').next().and_then(Slip::in_name) {
            return Some(format!("the name of its option number {number} has {slip}"));
        }
        let Some((name, value)) = option.split_once('=') else { continue };

        // sqlx reads `ssl-mode` as `sslmode`, and joins the values of `options`.
        let replaced = earlier.insert(name.replace('-', ""), value);
        if name != "options" && replaced.is_some_and(|replaced| replaced != value) {
            return Some(format!("its option number {number} replaces an earlier one with the same name"));
        }

        let problem = if is_password_key(name) {
            in_password(value)
        } else {
            Slip::in_name(value).map(|slip| format!("its option number {number} has {slip}"))
        };
        if problem.is_some() {
            return problem;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select, test_runner::RngSeed};

    use super::*;

    const FORMS: [&str; 8] = [
        "postgres://{}:pw@db/shop",
        "postgres://me:{}@db/shop",
        "postgres://db/shop?options=-c%20a=b&options=-c%20search_path={}",
        "mysql://me@{}/shop",
        "mysql://db/{}?ssl-mode=required",
        "redis+sentinel://a,b/m?sentinel_password={}",
        "zk://a,b/shop/{}/locks",
        "zk://a?tls_ca=/etc/{}",
    ];

    #[test]
    fn lost_security_settings_are_named() {
        for (url, cause) in [
            ("postgres://db/shop#live?sslmode=require", "ends it early"),
            ("postgres://db/shop?application_name=a?sslmode=require", "wrong separator"),
            ("postgres://db/shop?password=a sslmode=require", "wrong separator"),
            ("mysql://db/shop?ssl-mode=required&sslmode=disabled", "number 2 replaces"),
            ("postgres://db/shop?sslmode =require", "stray blank"),
            ("postgres://db/shop?sslmode＝require", "full-width"),
            ("postgres://db/shop?${SSL}", "not expanded"),
            ("redis://app:@cache", "default user"),
            ("mysql://me:50%41@db/shop", "%25"),
        ] {
            assert!(find_mistake(url).is_some_and(|mistake| mistake.contains(cause)), "{url}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn a_slip_in_any_part_is_found_without_being_quoted(
            form in select(&FORMS[..]),
            value in "Z[A-Z]{1,6}",
            slip in select(&["{} ", "{}\r", "{}\u{200b}", "'{}'", "«{}»", "{} # a", "${}", "%{}%"][..]),
        ) {
            prop_assert_eq!(find_mistake(&form.replace("{}", &value)), None);
            let url = form.replace("{}", &slip.replace("{}", &value));
            prop_assert!(find_mistake(&url).is_some_and(|mistake| !mistake.contains('Z')), "{}", url);
        }
    }
}
