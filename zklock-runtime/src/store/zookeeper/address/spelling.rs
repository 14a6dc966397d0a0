//! Guesses what a mistyped address was meant to be.

use crate::typed::{escaped_bytes, is_blank, is_quote, unescaped};

pub(super) const SCHEME: &str = "zk://";

/// Guesses the address that `url` was meant to be. The guess may still be invalid. It never
/// contains credentials.
pub(super) fn guess(url: &str) -> Option<String> {
    let text = url.trim_matches(|c: char| is_blank(c) || is_quote(c));
    let text = match text.split_once("://") {
        Some((scheme, rest)) if is_ours(scheme) => rest,
        Some(_) => return None,
        None => text,
    };

    let text = match text.split_once('@') {
        Some((_, rest)) if rest.contains('@') => return None,
        Some((_, rest)) => rest,
        None => text,
    };

    let text = text.split(['?', '#']).next()?.replace('\\', "/");
    let text = if repeats_its_path(&text) { text.replace(' ', ",") } else { text };

    let mut servers = Vec::new();
    let mut path = String::new();
    for part in text.split([',', ';']).map(str::trim).filter(|part| !part.is_empty()) {
        let part = part.strip_prefix(SCHEME).unwrap_or(part);
        let (server, below) = part.find('/').map_or((part, ""), |slash| part.split_at(slash));
        servers.push(server);

        let below = below.split('/').map(str::trim).filter(|segment| !segment.is_empty());
        let below: String = below.flat_map(|segment| ["/", segment]).collect();
        if !path.is_empty() && !below.is_empty() && path != below {
            return None;
        }
        path.push_str(if path.is_empty() { &below } else { "" });
    }

    Some(format!("{SCHEME}{}{}", servers.join(","), unescaped(&path)?))
}

/// Returns whether `text` looks like `h1/shop h2/shop`, a server list that is separated by spaces
/// and repeats its path.
pub(super) fn repeats_its_path(text: &str) -> bool {
    let Some((first, more)) = text.split_once(' ') else { return false };
    first.find('/').is_some_and(|slash| first.len() > slash + 1 && more.ends_with(&first[slash..]))
}

/// Returns whether `text` contains a percent escape.
pub(super) fn is_escaped(text: &str) -> bool {
    escaped_bytes(text).next().is_some()
}

fn is_ours(scheme: &str) -> bool {
    ["zk", "zookeeper"].iter().any(|ours| scheme.eq_ignore_ascii_case(ours))
}
