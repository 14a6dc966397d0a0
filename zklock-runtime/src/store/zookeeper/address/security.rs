//! Parses the TLS, SASL and ACL options, which follow the `?` of an address.
//!
//! A mistyped option is an error, because ignoring it could leave a connection unencrypted. No
//! error quotes the options, because any part of them may belong to the password.

use crate::typed::{is_blank, unescaped};

/// How the connections and the nodes are secured. The default is plain text without a login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Security {
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) sasl: Option<Login>,
    pub(crate) acl: Option<AclOption>,
}

/// The value of the option `acl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AclOption {
    Chroot,
    Creator,
    Open,
}

/// The paths of the PEM files for TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The certificates of the authorities that may sign a server's certificate.
    pub(crate) ca: String,
    /// The client's certificate chain, and its private key.
    pub(crate) client: Option<(String, String)>,
}

/// The credentials for SASL DIGEST-MD5.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
}

const NAMES: [&str; 6] = ["tls_ca", "tls_cert", "tls_key", "sasl_user", "sasl_password", "acl"];

impl Security {
    /// Parses `query`, the text after the `?`.
    pub(super) fn parse(query: &str) -> Result<Self, String> {
        let mut values = NAMES.map(|_| None);
        for option in query.split('&') {
            let known = option
                .split_once('=')
                .and_then(|(name, text)| Some((NAMES.iter().position(|known| *known == name)?, text)));
            let Some((index, text)) = known else {
                return Err(format!(
                    "it has an unknown option; the options are {}, and an `&` in a value is written as %26",
                    NAMES.join(", ")
                ));
            };

            let name = NAMES[index];
            let value = decode(name, text).map_err(|reason| format!("its option {name} {reason}"))?;
            if values[index].replace(value).is_some() {
                return Err(format!("its option {name} appears twice"));
            }
        }

        let [ca, certificate, key, user, password, acl] = values;
        if certificate.is_some() != key.is_some() {
            return Err("it needs both tls_cert and tls_key, or neither".into());
        }
        if certificate.is_some() && ca.is_none() {
            return Err("a client certificate needs TLS, so add the option tls_ca".into());
        }
        if user.is_some() != password.is_some() {
            return Err("it needs both sasl_user and sasl_password, or neither".into());
        }

        let acl = match acl.as_deref() {
            None => None,
            Some("chroot") => Some(AclOption::Chroot),
            Some("creator") => Some(AclOption::Creator),
            Some("open") => Some(AclOption::Open),
            Some(_) => return Err("its option acl must be `chroot`, `creator` or `open`".into()),
        };

        Ok(Self {
            acl,
            tls: ca.map(|ca| TlsFiles { ca, client: certificate.zip(key) }),
            sasl: user.zip(password).map(|(user, password)| Login { user, password }),
        })
    }
}

/// Returns whether the options in `query` are probably meant to secure the connection or the nodes.
pub(super) fn is_about_security(query: &str) -> bool {
    let query = query.to_ascii_lowercase();
    ["tls", "ssl", "sasl"].iter().any(|word| query.contains(word))
        || query.split('&').any(|option| option.split('=').next() == Some("acl"))
}

/// Returns whether `text` contains one of the options, such as `tls_ca=`, in any case. After an `&`,
/// a misspelled option such as `sasl_pass=` counts too. `acl=` does not count, because that
/// text is valid in a chroot and in a password.
pub(super) fn has_option(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let is_misspelled =
        |part: &str| (part.starts_with("tls_") || part.starts_with("sasl_")) && part.contains('=');
    NAMES.iter().any(|name| *name != "acl" && text.contains(&format!("{name}=")))
        || text.split('&').skip(1).any(is_misspelled)
}

/// Returns whether `text` looks like a security option, such as `acl=chroot` or `ssl=true`.
pub(super) fn resembles_option(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, _)| is_about_security(name))
}

/// Checks the value of the option `name`, and decodes its percent escapes.
fn decode(name: &str, text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        Err("is empty")
    } else if text.starts_with(is_blank) || text.ends_with(is_blank) {
        Err("has leading or trailing whitespace")
    } else if has_option(text) || name != "sasl_password" && text.contains('=') {
        // After a wrong separator, the next option has become part of this value. If that option
        // is the password, an error about a missing file would show it.
        Err("contains another option; separate options with `&`, and write an `=` in a value as %3D")
    } else if name.starts_with("sasl") && text.contains('/') {
        // The slash may begin a chroot that was written after the options.
        Err("contains a slash; write the path before the `?`, and a slash in a value as %2F")
    } else {
        unescaped(text).ok_or("is not valid UTF-8; write a `%` in a value as %25")
    }
}

impl_debug!(Login, |login| user: login.user);

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::{super::Address, *};

    #[test]
    fn a_wrong_option_is_explained() {
        for (url, reason) in [
            ("zk://a/x?tls=true", "the options are tls_ca,"),
            ("zk://a/x?acl=world", "`creator` or `open`"),
            ("zk://a?acl=chroot/x", "`creator` or `open`"),
            ("zk://a/x?ACL=chroot", "unknown option"),
            ("zk://a/x?acl=chroot&acl=creator", "appears twice"),
            ("zk://a/x?tls_ca=a?acl=chroot", "contains another option"),
            ("zk://a/x?ssl", "unknown option"),
            ("zk://a/x?TLS_CA=ca.pem", "unknown option"),
            ("zk://a/x?tls_ca=ca.pem&session_timeout=1s", "unknown option"),
            ("zk://a/x?tls_ca=", "tls_ca is empty"),
            ("zk://a/x?tls_ca=ca.pem\n", "whitespace"),
            ("zk://a/x?tls_ca=%ff", "UTF-8"),
            ("zk://a/x?tls_ca=a&tls_ca=b", "appears twice"),
            ("zk://a/x?tls_ca=a&tls_cert=b", "both tls_cert and tls_key"),
            ("zk://a/x?tls_cert=a&tls_key=b", "add the option tls_ca"),
            ("zk://a/x?sasl_user=me", "both sasl_user and sasl_password"),
            ("zk://a?sasl_user=me&sasl_password=x/shop", "path before the `?`"),
            ("zk://a/x&tls_ca=ca.pem", "must follow a `?`"),
            ("zk://a/x&SASL_PASSWORD=pw", "must follow a `?`"),
            ("zk://a/x&sasl_pass=pw", "must follow a `?`"),
            (
                "zk://a/x,b/x?tls_ca=ca.pem",
                "\"zk://a,b/x\" if that is what you meant, followed by the options",
            ),
        ] {
            let message = Address::parse(url).unwrap_err();
            assert!(message.contains(reason), "{url}: {message}");
        }
    }

    #[test]
    fn a_chroot_that_resembles_an_option_is_noticed() {
        for (chroot, is_noticed) in [
            ("/shop&tls=true", true),
            ("/shop&a=b&SSL=1", true),
            ("/shop&sslmode=require", true),
            ("/shop&sasl=on", true),
            ("/shop&acl=chroot", true),
            ("/shop&oracle=1", false),
            ("/acl=chroot", false),
            ("/tls=true", false),
            ("/shop&tls", false),
            ("/shop&team=tls", false),
        ] {
            let address = Address::parse(&format!("zk://a{chroot}")).unwrap();
            assert_eq!((address.chroot(), address.has_option_in_chroot()), (chroot, is_noticed));
        }
    }

    fn escaped(text: &str) -> String {
        let escape = |byte: u8| {
            if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") }
        };
        text.bytes().map(escape).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(512)
        })]

        #[test]
        fn options_in_any_order_are_read_and_change_neither_servers_nor_chroot(
            location in "zk://[a-z]{1,3}(:[1-9]{1,4})?(,[a-z]{1,3}){0,2}(/[a-z]{1,4}){0,2}",
            values in prop::array::uniform5("\\PC{1,8}"),
            order in Just([0, 1, 2, 3, 4, 5]).prop_shuffle(),
            (word, acl) in select(
                &[("chroot", AclOption::Chroot), ("creator", AclOption::Creator), ("open", AclOption::Open)][..]
            ),
        ) {
            let value = |index: usize| values.get(index).map_or(word, String::as_str);
            let options = order.map(|index: usize| format!("{}={}", NAMES[index], escaped(value(index))));
            let [ca, certificate, key, user, password] = values;
            let security = Security {
                tls: Some(TlsFiles { ca, client: Some((certificate, key)) }),
                sasl: Some(Login { user, password }),
                acl: Some(acl),
            };
            let only_acl = Address::parse(&format!("{location}?acl={word}")).unwrap();
            prop_assert_eq!(only_acl.security, Security { acl: Some(acl), ..Security::default() });

            let expected = Address { security, ..Address::parse(&location).unwrap() };
            prop_assert_eq!(Address::parse(&format!("{location}?{}", options.join("&"))), Ok(expected));
        }

        #[test]
        fn a_wrong_separator_neither_turns_tls_off_nor_shows_the_password(
            options in Just(["tls_ca=/etc/ca.pem", "sasl_user=me", "sasl_password=Z", "acl=chroot"]).prop_shuffle(),
            separators in prop::array::uniform4(select(&["?", "&", "?", "&", ";", ",", "#", " ", "/", "@", ""][..])),
            password in "Z(Z|[@:/?#=&;, %]){0,5}Z",
        ) {
            let options: String = separators.iter().zip(options).flat_map(|(before, option)| [*before, option]).collect();
            let url = format!("zk://a/shop{}", options.replace('Z', &password));
            let parsed = Address::parse(&url);
            let shown = format!("{parsed:?} {:?}", Address::meant_by(&url));
            prop_assert!(!shown.contains('Z'), "{} is shown as {}", url, shown);
            if let Ok(address) = parsed {
                prop_assert!(address.security.tls.is_some() && address.chroot == "/shop", "{}", url);
            }
        }
    }
}
