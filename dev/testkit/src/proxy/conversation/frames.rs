/// A buffer that splits a byte stream into protocol messages.
#[derive(Debug, Default)]
pub(crate) struct Frames(Vec<u8>);

impl Frames {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
    }

    /// Removes and returns the next complete message. Given the buffered bytes, `length` returns
    /// the total length of the first message, or `None` if its header is incomplete.
    pub(crate) fn next(&mut self, length: impl FnOnce(&[u8]) -> Option<usize>) -> Option<Vec<u8>> {
        let length = length(&self.0)?;
        (length <= self.0.len()).then(|| self.0.drain(..length).collect())
    }

    /// Removes and returns the buffered bytes of an incomplete message.
    pub(crate) fn rest(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }
}

/// Reads a big-endian `i32` from the start of `bytes`.
pub(crate) fn number(bytes: &[u8]) -> Option<i32> {
    bytes.first_chunk().map(|bytes| i32::from_be_bytes(*bytes))
}

/// Splits `bytes` into a NUL-terminated string and the bytes after the terminator.
pub(crate) fn text(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    Some((&bytes[..end], &bytes[end + 1..]))
}
