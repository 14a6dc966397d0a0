//! Decodes percent escapes. A `+`, and a `%` that starts no escape, stand for themselves.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// The explanation for an address whose escapes cannot be decoded.
pub const PERCENT_ADVICE: &str =
    "it has a percent escape that is not valid UTF-8; in a password or a name, write `%` as %25";

/// Returns the byte of each escape in `text`.
pub fn escaped_bytes(text: &str) -> impl Iterator<Item = u8> {
    text.split('%').skip(1).filter_map(escape)
}

/// Decodes the percent escapes in `text`. Returns `None` if the result is not UTF-8.
pub fn unescaped(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Cow::into_owned)
}

/// Decodes the two hexadecimal digits at the start of `after`, the text that follows a `%`.
pub(super) fn escape(after: &str) -> Option<u8> {
    hex::decode(after.get(..2)?).ok()?.pop()
}
