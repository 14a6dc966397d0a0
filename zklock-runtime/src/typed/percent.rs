//! Decodes percent escapes. A `+`, and a `%` that starts no escape, stand for themselves.

/// The explanation for an address whose escapes cannot be decoded.
pub const PERCENT_ADVICE: &str =
    "it has a percent escape that is not valid UTF-8; in a password or a name, write `%` as %25";

/// Returns the byte of each escape in `text`.
pub fn escaped_bytes(text: &str) -> impl Iterator<Item = u8> {
    text.split('%').skip(1).filter_map(escape)
}

/// Decodes the percent escapes in `text`. Returns `None` if the result is not UTF-8.
pub fn unescaped(text: &str) -> Option<String> {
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
pub(super) fn escape(after: &str) -> Option<u8> {
    let digits = after.get(..2)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| u8::from_str_radix(digits, 16).ok())?
}
