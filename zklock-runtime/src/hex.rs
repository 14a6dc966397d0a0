//! Writes digests as text. Paths, rows and lock names contain this text, so it must never change.

use std::fmt::Write;

/// Returns two lower-case hexadecimal digits for each byte.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}
