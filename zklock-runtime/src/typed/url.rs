//! Splits an address into its parts, exactly as they were typed.
//!
//! The `url` crate does not fit. It rejects a list of hosts such as `h1:1,h2:2`, and it removes or escapes the
//! stray characters that zklock warns about.

/// The parts of `scheme://login@hosts/path?query`. No part is decoded, and a missing part is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UrlParts<'a> {
    pub(crate) scheme: &'a str,
    pub(crate) login: &'a str,
    pub(crate) hosts: &'a str,
    /// The path, including its leading slash.
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Returns `None` if `url` has no `://`.
    pub(crate) fn split(url: &'a str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = location.split_at(location.find('/').unwrap_or(location.len()));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        Some(Self { scheme, login, hosts, path, query })
    }

    pub(crate) fn user_and_password(&self) -> (&'a str, &'a str) {
        self.login.split_once(':').unwrap_or((self.login, ""))
    }

    /// Returns the path without its leading slash, which is the name of the database in most addresses.
    pub(crate) fn name(&self) -> &'a str {
        self.path.strip_prefix('/').unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn each_part_is_returned_as_it_was_typed(
            login in "[aé:@% ]{0,5}",
            hosts in "[aé:,% ]{0,5}",
            path in "(/[aé:@/% ]{0,5})?",
            query in "[aé:@/?=& ]{0,5}",
        ) {
            let with = |before: &str, part: &str, after: &str| {
                if part.is_empty() { String::new() } else { format!("{before}{part}{after}") }
            };
            let url = format!("zk://{}{hosts}{path}{}", with("", &login, "@"), with("?", &query, ""));

            let expected = UrlParts { scheme: "zk", login: &login, hosts: &hosts, path: &path, query: &query };
            prop_assert_eq!(UrlParts::split(&url), Some(expected));
        }
    }
}
