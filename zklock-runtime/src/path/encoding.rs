//! Inserts values into a path, and escapes them so that different values never produce the same
//! path (G11).

use std::{
    fmt::{Display, Write as _},
    ops::Range,
};

use percent_encoding::percent_encode_byte;
use sha2::{Digest, Sha256};

use super::{LockPath, MAX_PATH, find_reserved};
use crate::{collect, error::Error};

/// One part of a segment in a path template.
#[derive(Debug)]
pub enum Part {
    /// Literal text, which is copied unchanged.
    Text(&'static str),
    /// A placeholder for the next value. The string is the text between the braces, for use in
    /// error messages.
    Value(&'static str),
}

/// Builds a path from a template whose literal text the macro has already validated. `template` is a list of
/// segments, each of which is a list of parts. `values` has one element for each [`Part::Value`].
pub fn fill(template: &[&[Part]], values: &[&dyn Display]) -> Result<LockPath, Error> {
    let mut path = Encoder { text: scratch::take(), ..Encoder::default() };
    let mut values = values.iter();

    for parts in template {
        path.begin_segment();
        for part in *parts {
            match part {
                Part::Text(text) => path.text.push_str(text),
                // The macro passes one value for each placeholder, so `values` never runs out.
                Part::Value(name) => {
                    if let Some(value) = values.next() {
                        path.value(value, parts, || (*name).to_owned())?;
                    }
                }
            }
        }
        path.end_segment();
    }

    let filled = LockPath::filled(&path.text);
    scratch::give_back(path.text);
    filled
}

/// A per-thread buffer in which paths are built, which saves an allocation for each path.
mod scratch {
    use std::cell::Cell;

    /// The largest buffer capacity that is kept for reuse. Valid paths are much shorter.
    const KEPT: usize = 1024;

    thread_local! {
        static TEXT: Cell<String> = const { Cell::new(String::new()) };
    }

    pub(super) fn take() -> String {
        // If a value's `Display` implementation builds a path itself, that nested call finds the
        // cell empty and uses a new buffer.
        TEXT.try_with(Cell::take).unwrap_or_default()
    }

    pub(super) fn give_back(mut text: String) {
        if text.capacity() <= KEPT {
            text.clear();
            // `try_with` fails only while the thread is exiting, when the buffer is no longer
            // needed.
            let _ = TEXT.try_with(|kept| kept.set(text));
        }
    }
}

/// Builds a path according to the encoding rules in the documentation of [`LockPath`].
#[derive(Default)]
pub(super) struct Encoder {
    text: String,
    /// The offset in `text` at which the current segment begins.
    segment: usize,
    /// The byte range of the first value in the current segment. Further values go into `more`, so
    /// the usual segment with one value needs no allocation.
    value: Option<Range<usize>>,
    more: Vec<Range<usize>>,
}

impl Encoder {
    pub(super) fn begin_segment(&mut self) {
        self.text.push('/');
        self.segment = self.text.len();
        self.value = None;
        self.more.clear();
    }

    /// Encodes `value` and appends it to the current segment, whose template is `parts`. `argument`
    /// names the value in an error.
    pub(super) fn value(
        &mut self,
        value: &dyn Display,
        parts: &[Part],
        argument: impl Fn() -> String,
    ) -> Result<(), Error> {
        let text = &mut self.text;
        let start = text.len();
        let written = collect::append(text, value);
        let raw = &text[start..];

        let reason = if let Err(reason) = &written {
            reason
        } else if raw.is_empty() {
            "it is empty, so all callers without a value would share one lock; pass a non-empty value"
        } else if raw.chars().all(char::is_whitespace) {
            "it is blank, so all callers without a value would share one lock; pass a non-blank value"
        } else {
            let has_separators = parts.len() > 2;
            let is_separator = |c| has_separators && is_between_values(c, parts);
            // Most values need neither escaping nor truncation, and can stay in the buffer as they
            // were written.
            if raw.len() > MAX_VALUE || !raw.chars().all(|c| is_kept(c) && !is_separator(c)) {
                let raw = text.split_off(start);
                write_value(text, &raw, is_separator);
            }

            let value = start..text.len();
            match self.value {
                None => self.value = Some(value),
                Some(_) => self.more.push(value),
            }
            return Ok(());
        };

        Err(Error::invalid_path(raw.to_owned(), Some(argument()), reason.to_owned()))
    }

    pub(super) fn end_segment(&mut self) {
        if self.value.is_none() {
            // The segment has only literal text, which the macro has already validated.
            return;
        }

        let is_first = self.segment == 1;
        let segment = &self.text[self.segment..];
        if segment == "." || segment == ".." {
            let dots = self.segment..self.text.len();
            // Go backwards, because each escape shifts the offsets after it.
            for at in dots.rev() {
                if self.is_from_value(at) {
                    self.escape(at);
                }
            }
        }

        while let Some(reserved) = find_reserved(&self.text[self.segment..], is_first) {
            let reserved = reserved.start + self.segment..reserved.end + self.segment;
            let Some(at) = reserved.clone().find(|at| self.is_from_value(*at)) else {
                // The reserved name comes entirely from the template's literal text, so no value
                // can be escaped to avoid it. The macro rejects such templates at compile time.
                break;
            };
            self.escape(at);
        }
    }

    fn is_from_value(&self, at: usize) -> bool {
        self.value.iter().chain(&self.more).any(|value| value.contains(&at))
    }

    /// Percent-encodes the ASCII character at offset `at`, which must be part of a value, and
    /// adjusts the ranges of the values.
    fn escape(&mut self, at: usize) {
        let byte = self.text.as_bytes()[at];
        self.text.replace_range(at..=at, percent_encode_byte(byte));
        for value in self.value.iter_mut().chain(&mut self.more) {
            if value.start > at {
                value.start += 2;
            }
            if value.end > at {
                value.end += 2;
            }
        }
    }

    /// Fails if the path is too long even without its remaining segments, which may never end.
    pub(super) fn check_length(&self) -> Result<(), Error> {
        if self.text.len() <= MAX_PATH {
            return Ok(());
        }
        let reason = format!("it is more than {} bytes long, but the limit is {MAX_PATH}", self.text.len());
        Err(Error::invalid_path(self.text.clone(), None, reason))
    }

    pub(super) fn finish(self) -> Result<LockPath, Error> {
        LockPath::new(&self.text)
    }
}

const MAX_VALUE: usize = 128;
const KEPT_OF_LONG_VALUE: usize = 48;

/// Appends `raw` to `path`, escaped and truncated according to rules 1 to 3 in the documentation of
/// [`LockPath`].
fn write_value(path: &mut String, raw: &str, is_separator: impl Fn(char) -> bool) {
    let start = path.len();
    let mut cut = start;

    for c in raw.chars() {
        if is_kept(c) && !is_separator(c) {
            path.push(c);
        } else {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                path.push_str(percent_encode_byte(byte));
                if path.len() - start <= KEPT_OF_LONG_VALUE {
                    cut = path.len();
                }
            }
        }
        if path.len() - start <= KEPT_OF_LONG_VALUE {
            cut = path.len();
        }

        if path.len() - start > MAX_VALUE {
            path.truncate(cut);
            let _ = write!(path, "~{}", hex::encode(Sha256::digest(raw)));
            return;
        }
    }
}

fn is_kept(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '@' | '+' | '=' | ',')
}

/// Returns `true` if `c` occurs in the literal text between two placeholders. Such a character
/// marks the end of a value, so it must be escaped inside values.
fn is_between_values(c: char, parts: &[Part]) -> bool {
    let mut before = false;
    let mut seen = false;
    for part in parts {
        match part {
            Part::Value(_) => {
                if seen {
                    return true;
                }
                before = true;
            }
            Part::Text(text) => seen |= before && text.contains(c),
        }
    }
    false
}
