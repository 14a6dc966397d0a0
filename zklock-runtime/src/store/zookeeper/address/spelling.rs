//! Guesses what a mistyped address was meant to be.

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
    let (mut servers, mut path) = (Vec::new(), String::new());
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

/// Returns whether `c` is whitespace or an invisible character.
pub(super) fn is_blank(c: char) -> bool {
    let is_invisible = matches!(c,
        '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    c.is_whitespace() || c.is_control() || is_invisible
}

pub(super) fn is_quote(c: char) -> bool {
    matches!(c, '"' | '\'' | '`')
}

/// Returns whether `text` contains a percent escape.
pub(super) fn is_escaped(text: &str) -> bool {
    text.split('%').skip(1).any(|after| escape(after).is_some())
}

/// Decodes the percent escapes in `text`. Returns `None` if the result is not UTF-8.
pub(super) fn unescaped(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for after in parts {
        let byte = escape(after);
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend(&after.as_bytes()[if byte.is_some() { 2 } else { 0 }..]);
    }
    String::from_utf8(bytes).ok()
}

/// Decodes the two hexadecimal digits at the start of `after`, the text that follows a `%`.
fn escape(after: &str) -> Option<u8> {
    let digits = after.get(..2)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| u8::from_str_radix(digits, 16).ok())?
}

fn is_ours(scheme: &str) -> bool {
    ["zk", "zookeeper"].iter().any(|ours| scheme.eq_ignore_ascii_case(ours))
}
