//! Recognizes the mistakes that shells, environment files and editors leave in a value.

use std::fmt;

use super::percent::{escape, unescaped};

/// A likely mistake in a value. Its text completes a sentence such as "the path has ..".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slip {
    /// A blank at either end, or an invisible character anywhere.
    Blank,
    /// A quote that no shell has removed.
    Quote,
    /// A comment after the value.
    Comment,
    /// A placeholder such as `$NAME`, `{{name}}` or `%NAME%`.
    Variable,
    /// A separator in the form that East Asian keyboards produce.
    FullWidth,
    /// An option that has become part of the value before it.
    Separator,
}

impl Slip {
    /// Finds a mistake in a name, or in any segment of a path.
    pub fn in_name(text: &str) -> Option<Self> {
        let has_option = text.split_once(['?', ';', '&']).is_some_and(|(_, rest)| rest.contains('='));
        Self::first([
            (Self::Comment, has_comment(text)),
            (Self::Blank, text.split('/').any(has_stray_blank)),
            (Self::Quote, text.split('/').any(has_stray_quote)),
            (Self::Variable, has_variable(text)),
            (Self::FullWidth, text.contains(['：', '／', '？', '＆', '＝', '＠', '＃', '，', '；'])),
            (Self::Separator, has_option || has_tls_mode(text) || text.ends_with([';', ','])),
        ])
    }

    /// Finds a mistake in a password. A generated password can contain any punctuation, so a quote
    /// or a variable counts only if it spans the whole text.
    pub fn in_secret(text: &str) -> Option<Self> {
        let brackets = [("${", "}"), ("$(", ")"), ("{{", "}}"), ("<", ">"), ("%", "%")];
        let is_variable = text.strip_prefix('$').is_some_and(is_variable_name)
            || brackets.iter().any(|(open, close)| text.starts_with(open) && text.ends_with(close));
        Self::first([
            (Self::Comment, has_comment(text)),
            (Self::Blank, has_stray_blank(text)),
            (Self::Quote, text.starts_with(is_quote) && text.ends_with(is_quote)),
            (Self::Variable, is_variable),
            (Self::Separator, has_tls_mode(text)),
        ])
    }

    fn first<const N: usize>(checks: [(Self, bool); N]) -> Option<Self> {
        checks.into_iter().find_map(|(slip, is_found)| is_found.then_some(slip))
    }
}

impl fmt::Display for Slip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Blank => "a stray blank, line break or invisible character",
            Self::Quote => "a stray quote",
            Self::Comment => "a comment",
            Self::Variable => "a variable that was not expanded",
            Self::FullWidth => "a full-width punctuation mark",
            Self::Separator => "a stray separator, or an option after the wrong separator",
        })
    }
}

fn has_comment(text: &str) -> bool {
    text.split(is_blank)
        .skip(1)
        .any(|word| word.starts_with(['#', ';']) || word.starts_with("//") || word == "--")
}

fn has_stray_blank(text: &str) -> bool {
    text.starts_with(' ') || text.ends_with(' ') || text.contains(|c| c != ' ' && is_blank(c))
}

/// An apostrophe inside a name is no mistake, and neither are SQL's quotes in `search_path="Shop"`.
fn has_stray_quote(text: &str) -> bool {
    let ends_with_identifier = text.ends_with('"') && text.matches('"').count().is_multiple_of(2);
    let is_stray = |c: char| c != '"' && is_quote(c);
    text.starts_with('"')
        || text.ends_with('"') && !ends_with_identifier
        || text.split(['=', ',']).any(|item| item.starts_with(is_stray) || item.ends_with(is_stray))
}

fn has_variable(text: &str) -> bool {
    // PostgreSQL expands `$user` in a `search_path` itself.
    let is_unix = |after: &str| {
        after.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '_' | '('))
            && !(after.starts_with("user") && text.contains("search_path"))
    };
    // `%DB_SCHEMA%` starts like a percent escape, but does not decode to UTF-8.
    let is_encoded = unescaped(text).is_some();
    let is_windows =
        |name: &str| is_variable_name(name) && (escape(name).is_none() || name.len() > 2 && !is_encoded);
    text.contains(['{', '<'])
        || text.split('$').skip(1).any(is_unix)
        || text.rsplit_once('%').is_some_and(|(before, _)| before.split('%').skip(1).any(is_windows))
}

fn is_variable_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_uppercase())
        && text.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
}

fn has_tls_mode(text: &str) -> bool {
    text.contains("sslmode=") || text.contains("ssl-mode=")
}

/// Returns whether `c` is whitespace or an invisible character.
pub fn is_blank(c: char) -> bool {
    let is_invisible = matches!(c,
        '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    c.is_whitespace() || c.is_control() || is_invisible
}

/// Returns whether `c` is a backtick, or a quotation mark of any script.
pub fn is_quote(c: char) -> bool {
    matches!(c,
        '"' | '\'' | '`' | '«' | '»' | '‘'..='‟' | '‹' | '›' | '⹂' | '〈'..='』' | '〝'..='〟' | '﹁'..='﹄'
        | '＂' | '＇' | '｢' | '｣')
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select, test_runner::RngSeed};

    use super::*;

    const MISTAKES: [(&str, &str, Slip); 12] = [
        ("", "\r", Slip::Blank),
        (" ", "", Slip::Blank),
        ("\u{feff}", "", Slip::Blank),
        ("\"", "\"", Slip::Quote),
        ("„", "“", Slip::Quote),
        ("「", "」", Slip::Quote),
        ("", "\t# live", Slip::Comment),
        ("$", "", Slip::Variable),
        ("${", "}", Slip::Variable),
        ("$(", ")", Slip::Variable),
        ("%", "%", Slip::Variable),
        ("", "?sslmode=require", Slip::Separator),
    ];

    #[test]
    fn unusual_but_deliberate_values_have_no_slip() {
        for name in
            ["", "/o'brien/my shop", "M%C3%9CLLER%20", "商店", "[::1]:1,b", "-c search_path=\"$user\",\"A\""]
        {
            assert_eq!(Slip::in_name(name), None, "{name}");
        }
        for password in ["", "pa$Sword'", "$ecret", "a{b#c;d=", "two words"] {
            assert_eq!(Slip::in_secret(password), None, "{password}");
        }
    }

    #[test]
    fn a_slip_inside_a_list_is_named() {
        for (schema, slip) in
            [("'shop'", Slip::Quote), ("“shop”", Slip::Quote), ("%DB_SCHEMA%", Slip::Variable)]
        {
            for start in ["-c search_path=", "-c%20search_path=", "-c%20search_path%3D"] {
                assert_eq!(Slip::in_name(&format!("{start}{schema},public")), Some(slip), "{start}{schema}");
            }
        }
        assert_eq!(Slip::in_name("%C3%A9COLE%20A"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn a_mistake_is_named(value in "[G-Z][A-Z0-9_]{0,9}", (before, after, slip) in select(&MISTAKES[..])) {
            let typed = format!("{before}{value}{after}");
            prop_assert_eq!((Slip::in_name(&value), Slip::in_secret(&value)), (None, None));
            prop_assert_eq!((Slip::in_name(&typed), Slip::in_secret(&typed)), (Some(slip), Some(slip)));
        }
    }
}
