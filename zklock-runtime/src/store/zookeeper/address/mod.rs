use self::spelling::{SCHEME, guess, is_blank, is_escaped, is_quote, repeats_its_path};

mod spelling;

/// What `zk://h1:2181,h2/chroot` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// `host:port`, as the client library and error messages want them.
    servers: Vec<String>,
    /// The node that all paths are below, without a slash at its end; empty for the root.
    chroot: String,
}

/// Why an address is none.
struct Fault {
    reason: &'static str,
    /// The chroot that zklock 0.1.0 took it for, where it took it.
    taken_for: Option<String>,
}

impl Address {
    const DEFAULT_PORT: u16 = 2181;

    /// Errors: what is wrong with `url`, and the right spelling.
    ///
    /// A mistyped address must not name a chroot by accident: whoever uses it would hold the same locks as those who typed it
    /// right.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let Fault { reason, taken_for } = match Self::read(url) {
            Ok(address) => return Ok(address),
            Err(fault) => fault,
        };
        let right = Self::corrected(url);
        let meant = right.as_ref().and_then(|right| Self::read(right).ok());
        let mut message = match right {
            Some(right) => format!("{reason}; write {right:?}, if that is what is meant"),
            None => format!("{reason}; write zk://host:port,host:port/path"),
        };
        if taken_for.is_some_and(|chroot| meant.is_none_or(|meant| meant.chroot != chroot)) {
            message.push_str(
                ". Earlier releases took it for another path: where services run with it, all of them must be stopped \
                 before it is corrected, since they lock elsewhere until then",
            );
        }
        Err(message)
    }

    /// The right spelling of what does not even begin like an address.
    pub(crate) fn meant_by(url: &str) -> Option<String> {
        Self::corrected(url).filter(|_| url.contains([':', '/']))
    }

    /// The address that `url` was most likely meant to be, if that can be told.
    fn corrected(url: &str) -> Option<String> {
        guess(url).filter(|right| right != url && Self::read(right).is_ok())
    }

    fn read(url: &str) -> Result<Self, Fault> {
        let wrong = |reason| Fault { reason, taken_for: None };
        let rest = url.strip_prefix(SCHEME).ok_or_else(|| wrong("it does not start with zk://"))?;
        if rest.contains('@') {
            // Passwords in addresses end up in logs.
            return Err(wrong("credentials do not belong in it, give them with `auth`"));
        }
        let (servers, chroot) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
        let servers = servers.split(',').map(server).collect::<Result<Vec<_>, _>>().map_err(wrong)?;
        let chroot = chroot.strip_suffix('/').unwrap_or(chroot);
        if chroot.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(wrong("its path has an empty or relative segment"));
        }
        if chroot.chars().any(|c| !is_legal(c)) {
            return Err(wrong("its path has a character that ZooKeeper does not take"));
        }
        // Those above were refused by 0.1.0 too.
        let misread = servers.iter().find_map(|server| odd_host(server)).or_else(|| odd_path(chroot));
        match misread {
            Some(reason) => Err(Fault { reason, taken_for: Some(chroot.into()) }),
            None => Ok(Self { servers, chroot: chroot.into() }),
        }
    }

    /// `h1:2181,h2:2181`: where to connect, and what errors name.
    pub(crate) fn servers(&self) -> String {
        self.servers.join(",")
    }

    pub(crate) fn chroot(&self) -> &str {
        &self.chroot
    }
}

/// What no host name has in it.
fn odd_host(server: &str) -> Option<&'static str> {
    let is_known = |c: char| {
        !c.is_ascii() || c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '[' | ']')
    };
    if server.contains(['?', '#']) {
        return Some(OPTIONS);
    }
    (!server.chars().all(is_known)).then_some("a host has a character that no host name has")
}

/// What ZooKeeper takes in a path, and what was hardly meant to be in one.
fn odd_path(chroot: &str) -> Option<&'static str> {
    let has_blank_edges = |segment: &str| segment.starts_with(is_blank) || segment.ends_with(is_blank);
    if chroot.contains([',', ';']) || repeats_its_path(chroot) {
        Some("its path stands once, after all servers")
    } else if chroot.contains(['?', '#']) {
        Some(OPTIONS)
    } else if chroot.contains('\\') {
        Some("its path has a backslash")
    } else if is_escaped(chroot) {
        Some("its path is taken as it stands, without percent escapes")
    } else if chroot.split('/').any(has_blank_edges) || chroot.chars().any(|c| c != ' ' && is_blank(c)) {
        Some("its path has a blank at an end, or a character that cannot be seen")
    } else if chroot.ends_with(is_quote) {
        Some("its path ends with a quote")
    } else if chroot.contains(['{', '}', '<', '>']) || chroot.contains("/$") {
        Some("its path has a placeholder that was not filled in")
    } else {
        None
    }
}

const OPTIONS: &str = "options do not belong in it, give them to `Locks::builder(..)`";

/// One server with its port.
fn server(text: &str) -> Result<String, &'static str> {
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']').ok_or("a bracket is not closed")?;
        if host.parse::<std::net::Ipv6Addr>().is_err() {
            return Err("what stands in brackets is not an IPv6 address");
        }
        match port.strip_prefix(':') {
            _ if port.is_empty() => (host, None),
            Some(port) => (host, Some(port)),
            None => return Err("after a bracket comes a colon with the port"),
        }
    } else {
        match text.split_once(':') {
            Some((_, port)) if port.contains(':') => return Err("an IPv6 address stands in brackets"),
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        }
    };
    if host.is_empty() {
        return Err("a host is missing");
    }
    if host.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err("a host has a blank in it");
    }
    let port = match port {
        None => Address::DEFAULT_PORT,
        // Not `parse` alone: it takes a leading plus.
        Some(port) if port.bytes().all(|digit| digit.is_ascii_digit()) => {
            port.parse().ok().filter(|&port| port != 0).ok_or("a port is not between 1 and 65535")?
        }
        Some(_) => return Err("a port is not a number"),
    };
    Ok(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// What `PathUtils.validatePath` of the server lets through.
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
    fn what_is_wrong_is_said() {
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
            ("zk://[::1]x", "comes a colon"),
            ("zk://[host]", "not an IPv6 address"),
            ("zk://a b", "a blank"),
            ("zk://a;b", "no host name has"),
            ("zk://me:secret@a", "credentials"),
            ("zk://a//x", "empty or relative"),
            ("zk://a/x//y", "empty or relative"),
            ("zk://a/../x", "empty or relative"),
            ("zk://a/x\u{7}", "does not take"),
        ] {
            let message = Address::parse(url).unwrap_err();
            assert!(message.contains(reason), "{url}: {message}");
            // They named no lock before either.
            assert!(!message.contains("must be stopped"), "{url}: {message}");
        }
    }

    /// Each of them named another chroot than the right one at its side, and both were locked at once.
    #[test]
    fn what_names_another_chroot_than_it_says_is_refused_with_the_right_spelling() {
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
            assert!(message.contains("all of them must be stopped"), "{url}: {message}");
        }
        for url in
            ["zk://h1/a,h2/b", "zk://h1/${SHOP}", "zk://h1/{shop}", "zk://h1/<shop>/x", "zk://h1/$SHOP"]
        {
            let message = Address::parse(url).unwrap_err();
            assert!(
                message.contains("must be stopped") && message.contains("write zk://host"),
                "{url}: {message}"
            );
        }
    }

    #[test]
    fn a_right_spelling_is_found_where_nothing_was_locked_before() {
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
            assert!(!Address::parse(url).unwrap_err().contains("must be stopped"), "{url}");
        }
        for url in ["redis://h1", "zk://a:1@b:2@c", "zk://h1/a,h2/b", "", "zk://"] {
            assert_eq!(Address::corrected(url), None, "{url}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(512)
        })]

        /// As zklock 0.1.0 read them.
        #[test]
        fn a_right_address_names_what_it_says(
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
        fn whatever_is_typed_is_taken_as_it_stands_or_refused(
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
