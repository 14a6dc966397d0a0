//! Parses `zk://` addresses.
//!
//! The parser rejects anything that looks like a typo, because services with different chroots do
//! not exclude each other (G1). [`spelling`] guesses the intended address for the error message.
//! [`security`] parses the options for TLS, SASL and the ACL.

use self::{
    security::{Security, has_option, is_about_security, resembles_option},
    spelling::{SCHEME, guess, is_escaped, repeats_its_path},
};
use crate::typed::{is_blank, library_or_command};

pub(super) mod security;
mod spelling;

/// A parsed address such as `zk://h1:2181,h2/chroot`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// The servers as `host:port`, the form that the client library and error messages use.
    servers: Vec<String>,
    /// The path that prefixes all lock paths. It has no trailing slash, and is empty for the root.
    chroot: String,
    pub(crate) security: Security,
}

impl Address {
    const DEFAULT_PORT: u16 = 2181;

    /// Parses `url`. The error says what is wrong and suggests a correction.
    ///
    /// A typo must not select a different chroot by accident. That service would then hold a lock
    /// at the same time as the services with the correct address.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let (url, query) = match url.split_once('?') {
            Some((location, query)) if is_about_security(query) => (location, Some(query)),
            _ => (url, None),
        };
        if has_option(url) {
            return Err("its options must follow a `?`, as in zk://host:port/path?tls_ca=FILE".into());
        }

        let security = query.map(Security::parse).transpose()?.unwrap_or_default();
        let reason = match Self::read(url) {
            Ok(address) => return Ok(Self { security, ..address }),
            Err(reason) => reason,
        };

        let mut message = match Self::corrected(url) {
            Some(right) => format!("{reason}; write {right:?} if that is what you meant"),
            None => format!("{reason}; write zk://host:port,host:port/path"),
        };

        if query.is_some() {
            message.push_str(", followed by the options");
        }

        Err(message)
    }

    /// Returns whether every `@` in `url` is part of the security options. The errors of
    /// [`parse`](Self::parse) never quote those options.
    pub(crate) fn has_at_only_in_options(url: &str) -> bool {
        url.split_once('?')
            .is_some_and(|(location, query)| !location.contains('@') && is_about_security(query))
    }

    /// Suggests a ZooKeeper address for a `url` whose scheme is missing or misspelled. A suggestion
    /// never includes options, so there is none for a `url` that asks for TLS, SASL or an ACL.
    pub(crate) fn meant_by(url: &str) -> Option<String> {
        let has_options = has_option(url) || url.contains("?acl=");
        let corrected = Self::corrected(url);
        if url.contains([':', '/']) && !has_options { corrected } else { None }
    }

    /// Returns the valid address that `url` was most likely meant to be, if there is one.
    fn corrected(url: &str) -> Option<String> {
        guess(url).filter(|right| right != url && !has_option(right) && Self::read(right).is_ok())
    }

    fn read(url: &str) -> Result<Self, &'static str> {
        let rest = url.strip_prefix(SCHEME).ok_or("it does not start with zk://")?;
        if rest.contains('@') {
            // Reject credentials here, because they could be meant for either `digest` or SASL.
            return Err(library_or_command(
                "it contains credentials, which must be set with `auth`, or with sasl_user and sasl_password",
                "it contains credentials, which must be set with --zookeeper-auth, or with sasl_user and \
                 sasl_password",
            ));
        }

        let (servers, chroot) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
        let servers = servers.split(',').map(server).collect::<Result<Vec<_>, _>>()?;

        let chroot = chroot.strip_suffix('/').unwrap_or(chroot);
        if chroot.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
            return Err("its path has an empty or relative segment");
        }
        if chroot.chars().any(|c| !is_legal(c)) {
            return Err("its path has a character that ZooKeeper does not allow");
        }

        match servers.iter().find_map(|server| odd_host(server)).or_else(|| odd_path(chroot)) {
            Some(reason) => Err(reason),
            None => Ok(Self { servers, chroot: chroot.into(), security: Security::default() }),
        }
    }

    /// Returns the servers as `h1:2181,h2:2181`, for connecting and for error messages.
    pub(crate) fn servers(&self) -> String {
        self.servers.join(",")
    }

    pub(crate) fn chroot(&self) -> &str {
        &self.chroot
    }

    /// Returns the node of the chroot, which is `/` if the address has no chroot.
    pub(crate) fn chroot_node(&self) -> &str {
        if self.chroot.is_empty() { "/" } else { &self.chroot }
    }

    /// Returns whether the chroot contains text such as `&tls=true`, which was meant to secure the connection.
    pub(crate) fn has_option_in_chroot(&self) -> bool {
        self.chroot.split('&').skip(1).any(resembles_option)
    }
}

/// Returns a reason if `server` contains a character that cannot be part of a host name.
fn odd_host(server: &str) -> Option<&'static str> {
    let is_known = |c: char| {
        !c.is_ascii() || c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '[' | ']')
    };
    if server.contains(['?', '#']) {
        return Some(unsupported_options());
    }
    (!server.chars().all(is_known)).then_some("a host name contains an invalid character")
}

/// Returns a reason if `chroot` is legal in ZooKeeper but is almost certainly a typo.
fn odd_path(chroot: &str) -> Option<&'static str> {
    let has_blank_edges = |segment: &str| segment.starts_with(is_blank) || segment.ends_with(is_blank);
    if chroot.contains([',', ';']) || repeats_its_path(chroot) {
        Some("its path must appear once, after all servers")
    } else if chroot.contains(['?', '#']) {
        Some(unsupported_options())
    } else if chroot.contains('\\') {
        Some("its path has a backslash")
    } else if is_escaped(chroot) {
        Some("its path contains a percent escape, which is not decoded")
    } else if chroot.split('/').any(has_blank_edges) || chroot.chars().any(|c| c != ' ' && is_blank(c)) {
        Some("its path has leading or trailing whitespace, or an invisible character")
    } else if chroot.ends_with(['"', '\'', '`']) {
        // Other quotes get only a warning, because they can be part of a name.
        Some("its path ends with a quote")
    } else if chroot.contains(['{', '}', '<', '>']) || chroot.contains("/$") {
        Some("its path has a placeholder that was not filled in")
    } else {
        None
    }
}

fn unsupported_options() -> &'static str {
    library_or_command(
        "it contains options, which must be set on `Locks::builder(..)` instead, except those for TLS, \
         SASL and the ACL, or it contains a comment",
        "it contains a comment, or options other than those for TLS, SASL and the ACL",
    )
}

/// Parses one server into `host:port`, adding the default port if necessary.
fn server(text: &str) -> Result<String, &'static str> {
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']').ok_or("a bracket is not closed")?;
        if host.parse::<std::net::Ipv6Addr>().is_err() {
            return Err("the host in brackets is not an IPv6 address");
        }
        match port.strip_prefix(':') {
            _ if port.is_empty() => (host, None),
            Some(port) => (host, Some(port)),
            None => return Err("only a colon and a port may follow a closing bracket"),
        }
    } else {
        match text.split_once(':') {
            Some((_, port)) if port.contains(':') => return Err("an IPv6 address must be in brackets"),
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        }
    };

    if host.is_empty() {
        return Err("a host is missing");
    }
    if host.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err("a host name contains whitespace");
    }

    let port = match port {
        None => Address::DEFAULT_PORT,
        // Check the digits first, because `parse` accepts a leading plus sign.
        Some(port) if port.bytes().all(|digit| digit.is_ascii_digit()) => {
            port.parse().ok().filter(|&port| port != 0).ok_or("a port is not between 1 and 65535")?
        }
        Some(_) => return Err("a port is not a number"),
    };

    Ok(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// Returns whether the server's `PathUtils.validatePath` accepts this character.
fn is_legal(c: char) -> bool {
    !matches!(u32::from(c), 0..=0x1f | 0x7f..=0x9f | 0xd800..=0xf8ff | 0xfff0..=0xffff)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn parsed(url: &str) -> (String, String) {
        let address = Address::parse(url).unwrap();
        (address.servers(), address.chroot().into())
    }

    #[test]
    fn servers_have_a_default_port_and_the_path_is_the_chroot() {
        assert_eq!(parsed("zk://a"), ("a:2181".into(), String::new()));
        assert_eq!(parsed("zk://a/"), ("a:2181".into(), String::new()));
        assert_eq!(parsed("zk://a:1,b,10.0.0.1:3/x/y"), ("a:1,b:2181,10.0.0.1:3".into(), "/x/y".into()));
        assert_eq!(parsed("zk://a/x/"), ("a:2181".into(), "/x".into()));
        assert_eq!(parsed("zk://[::1],[fe80::1]:7/x"), ("[::1]:2181,[fe80::1]:7".into(), "/x".into()));
    }

    #[test]
    fn an_invalid_address_gets_a_specific_error() {
        for (url, reason) in [
            ("http://a", "does not start with zk://"),
            ("zk://", "a host is missing"),
            ("zk:///x", "a host is missing"),
            ("zk://a,,b", "a host is missing"),
            ("zk://a,", "a host is missing"),
            ("zk://a:", "a port is not between"),
            ("zk://a:0", "a port is not between"),
            ("zk://a:65536", "a port is not between"),
            ("zk://a:+1", "a port is not a number"),
            ("zk://a:x", "a port is not a number"),
            ("zk://::1", "in brackets"),
            ("zk://[::1", "not closed"),
            ("zk://[::1]x", "only a colon and a port"),
            ("zk://[host]", "not an IPv6 address"),
            ("zk://a b", "contains whitespace"),
            ("zk://a;b", "an invalid character"),
            ("zk://me:secret@a", "credentials"),
            ("zk://a//x", "empty or relative"),
            ("zk://a/x//y", "empty or relative"),
            ("zk://a/../x", "empty or relative"),
            ("zk://a/x\u{7}", "does not allow"),
        ] {
            let message = Address::parse(url).unwrap_err();
            assert!(message.contains(reason), "{url}: {message}");
        }
    }

    /// Read literally, each mistyped address has a different chroot than the corrected one. Services
    /// with the two addresses could therefore hold the same lock at once.
    #[test]
    fn a_mistyped_chroot_is_refused_with_the_correct_spelling() {
        for (url, right) in [
            ("zk://h1/shop,h2/shop", "zk://h1,h2/shop"),
            ("zk://h1/shop,h2", "zk://h1,h2/shop"),
            ("zk://h1/shop;h2:7/shop/", "zk://h1,h2:7/shop"),
            ("zk://h1/shop h2/shop", "zk://h1,h2/shop"),
            ("zk://h1,h2/shop?session_timeout=10s", "zk://h1,h2/shop"),
            ("zk://h1/?session_timeout=10s", "zk://h1"),
            ("zk://h1/shop#x", "zk://h1/shop"),
            ("zk://h1/shop ", "zk://h1/shop"),
            ("zk://h1/shop\u{a0}", "zk://h1/shop"),
            ("zk://h1/shop\u{200b}", "zk://h1/shop"),
            ("zk://h1/ shop/x", "zk://h1/shop/x"),
            ("zk://h1/shop\"", "zk://h1/shop"),
            ("zk://h1/shop\\x", "zk://h1/shop/x"),
            ("zk://h1/my%20shop", "zk://h1/my shop"),
        ] {
            let message = Address::parse(url).unwrap_err();
            assert!(message.contains(&format!("write {right:?}")), "{url}: {message}");
        }
        for url in
            ["zk://h1/a,h2/b", "zk://h1/${SHOP}", "zk://h1/{shop}", "zk://h1/<shop>/x", "zk://h1/$SHOP"]
        {
            let message = Address::parse(url).unwrap_err();
            assert!(message.contains("write zk://host"), "{url}: {message}");
        }
    }

    #[test]
    fn other_common_mistakes_get_the_correct_spelling() {
        for (url, right) in [
            ("zookeeper://h1/shop", "zk://h1/shop"),
            ("ZK://h1", "zk://h1"),
            ("h1:2181/shop", "zk://h1:2181/shop"),
            (" zk://h1/shop\n", "zk://h1/shop"),
            ("\"zk://h1/shop\"", "zk://h1/shop"),
            ("zk://h1, h2/shop", "zk://h1,h2/shop"),
            ("zk://h1,zk://h2/shop", "zk://h1,h2/shop"),
            ("zk://h1,h2?session_timeout=10s", "zk://h1,h2"),
            ("zk://h1//shop", "zk://h1/shop"),
            ("zk://me:12,3@h1/shop", "zk://h1/shop"),
        ] {
            assert_eq!(Address::corrected(url).as_deref(), Some(right), "{url}");
        }
        for url in ["redis://h1", "zk://a:1@b:2@c", "zk://h1/a,h2/b", "", "zk://"] {
            assert_eq!(Address::corrected(url), None, "{url}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(512)
        })]

        #[test]
        fn a_valid_address_yields_its_servers_and_chroot(
            hosts in vec(("[a-z][a-z0-9_.-]{0,8}", 1_u16..), 1..4),
            path in vec("[a-zA-Z0-9_:=+&%~!()*-][a-zA-Z0-9_. :=+&$'-]{0,6}[a-zA-Z0-9_=öλ数-]", 0..4),
            ends_with_slash in any::<bool>(),
        ) {
            let servers = hosts.iter().map(|(host, port)| format!("{host}:{port}")).collect::<Vec<_>>().join(",");
            let path: String = path.iter().flat_map(|segment| ["/", segment]).collect();
            let url = format!("zk://{servers}{path}{}", if ends_with_slash { "/" } else { "" });
            prop_assume!(!is_escaped(&path) && !repeats_its_path(&path));
            prop_assert_eq!(parsed(&url), (servers, path));
        }

        #[test]
        fn a_typo_never_names_another_chroot(
            servers in "[a-z]{1,3}(:[1-9]{1,4})?(,[a-z]{1,3}){0,2}",
            path in "(/[a-z]{1,4}){1,3}",
            at in any::<prop::sample::Index>(),
            typo in prop::sample::select(&[",", ";", "?", "#", "\\", "%2F", "\t", "\n", "\u{a0}", "\u{feff}", "{", "//", "/./"][..]),
        ) {
            let right = format!("zk://{servers}{path}");
            let at = right.len() - at.index(path.len());
            let wrong = format!("{}{typo}{}", &right[..at], &right[at..]);
            prop_assert!(Address::parse(&wrong).is_err(), "{}", wrong);
        }

        #[test]
        fn any_text_is_parsed_literally_or_refused(
            url in prop_oneof!["(zk://)?[a-b/,;:?#%@ .\\\\\\[\\]2\"{}-]{0,24}", "\\PC{0,24}"],
        ) {
            if let Ok(address) = Address::parse(&url) {
                let rest = url.strip_prefix("zk://").unwrap();
                let path = rest.find('/').map_or("", |slash| &rest[slash..]);
                prop_assert_eq!(address.chroot(), path.strip_suffix('/').unwrap_or(path));
            }
            if let Some(right) = Address::corrected(&url) {
                prop_assert!(Address::parse(&right).is_ok(), "{}", right);
            }
        }
    }
}
