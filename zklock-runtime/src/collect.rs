//! Collects a text whose source may never end, such as a `Display` implementation or a file.

use std::fmt::{self, Display, Write as _};

/// The most bytes that a value may have. Long paths and keys are hashed, so this limit only has to stop an
/// endless value. No supported database stores a longer result.
const LONGEST: usize = 1 << 30;
const TOO_LONG: &str = "its text is longer than 1 GiB";

/// A longer text is measured before it is kept, so an endless value uses no more memory than this.
const LONGEST_UNMEASURED: usize = 64 << 20;

/// Appends the text of `value`, or returns the reason why that is impossible.
pub(crate) fn append(text: &mut String, value: &dyn Display) -> Result<(), String> {
    collect(text, &|sink| {
        write!(sink, "{value}").map_err(|_| "its `Display` implementation returned an error".to_owned())
    })
}

/// Returns the text of a value of the option `same`.
pub(crate) fn same_text(value: &dyn Display) -> Result<String, crate::error::Error> {
    let mut text = String::new();
    let refused =
        |reason| crate::error::Error::config(format!("`same` cannot compare a value, because {reason}"));
    append(&mut text, value).map_err(refused)?;
    Ok(text)
}

/// Fails if the JSON of `value` is too long. Other errors are left to the caller's own conversion.
pub(crate) fn check_json_length<T: serde::Serialize + ?Sized>(value: &T) -> Result<(), String> {
    let mut sink = Sink { text: &mut String::new(), length: 0, capacity: 0 };
    let _ = serde_json::to_writer(&mut sink, value);
    if sink.length > LONGEST { Err(TOO_LONG.to_owned()) } else { Ok(()) }
}

/// Returns the JSON of `value`, or the reason why there is none.
pub(crate) fn json<T: serde::Serialize + ?Sized>(value: &T) -> Result<String, String> {
    let mut text = String::new();
    collect(&mut text, &|sink| serde_json::to_writer(sink, value).map_err(|error| error.to_string()))?;
    Ok(text)
}

fn collect(text: &mut String, write: &dyn Fn(&mut Sink<'_>) -> Result<(), String>) -> Result<(), String> {
    let start = text.len();
    let mut sink = Sink { text, length: 0, capacity: LONGEST_UNMEASURED };
    let written = write(&mut sink);
    let length = sink.length;
    if length <= LONGEST_UNMEASURED {
        return written;
    }

    if length > LONGEST {
        // The caller's error quotes the start of the value.
        text.truncate(text.floor_char_boundary(start + 64));
        return Err(TOO_LONG.to_owned());
    }

    // The first pass has only measured this long text, so a second pass must store it.
    text.truncate(start);
    written?;
    text.try_reserve(length).map_err(|_| format!("its text of {length} bytes does not fit into memory"))?;
    let mut sink = Sink { text, length: 0, capacity: length };
    write(&mut sink)?;
    if sink.length == length { Ok(()) } else { Err("its text changed while it was read".to_owned()) }
}

/// Keeps what is written up to `capacity` bytes, and only counts the rest.
struct Sink<'a> {
    text: &'a mut String,
    length: usize,
    capacity: usize,
}

impl fmt::Write for Sink<'_> {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.length = self.length.saturating_add(piece.len());
        if self.length <= self.capacity {
            self.text.push_str(piece);
        }
        if self.length <= LONGEST { Ok(()) } else { Err(fmt::Error) }
    }
}

/// `serde_json` guarantees that each piece is valid UTF-8.
impl std::io::Write for Sink<'_> {
    fn write(&mut self, piece: &[u8]) -> std::io::Result<usize> {
        let text = str::from_utf8(piece).map_err(std::io::Error::other)?;
        self.write_str(text).map(|()| piece.len()).map_err(std::io::Error::other)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Reads a file of certificates or keys. Its path may name a device or a large file by mistake.
pub(crate) fn tls_file(path: impl AsRef<std::path::Path>) -> std::io::Result<Vec<u8>> {
    use std::io::{Error, Read};

    let mut file = std::fs::File::open(path)?.take((16 << 20) + 1);
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    if file.limit() == 0 { Err(Error::other("it is larger than 16 MiB")) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_that_has_to_be_measured_is_kept_whole() {
        let long = "x".repeat(LONGEST_UNMEASURED - 1);
        for end in ["", "y", "yz"] {
            let mut text = "/".to_owned();
            append(&mut text, &format_args!("a{long}{end}")).unwrap();
            assert_eq!(text.strip_prefix("/a").and_then(|rest| rest.strip_prefix(&long)), Some(end));
        }
    }
}
