use std::fmt::{self, Write as _};

use uuid::{Uuid, fmt::Hyphenated};

/// How much longer the path of a contender is than that of its directory, at most: a slash, `_c_`, the uuid, `-lock-`, and a
/// sequence of eleven characters.
pub(super) const LENGTH: usize = 1 + 3 + Hyphenated::LENGTH + 6 + 11;

/// The name of a contender: the layout of Curator's `InterProcessMutex`, so that Java and Rust services exclude each other
/// on one path.
///
/// Kept as what it is made of: the text would be a tenth of what a lock weighs that is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    /// Of the attempt that made it.
    pub(super) uuid: Uuid,
    pub(super) sequence: i32,
}

impl Name {
    /// `None` for a child that is no contender.
    ///
    /// The server prints Java's `%010d`: ten digits, or a sign and nine or ten of them.
    pub(super) fn read(name: &str) -> Option<Self> {
        let (uuid, rest) = name.strip_prefix("_c_")?.split_at_checked(Hyphenated::LENGTH)?;
        let sequence = rest.strip_prefix("-lock-")?;
        let uuid = Uuid::try_parse(uuid).ok()?;
        let digits = sequence.strip_prefix('-').unwrap_or(sequence);
        if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        Some(Self { uuid, sequence: sequence.parse().ok()? })
    }

    /// The whole path, in this directory.
    pub(super) fn path_in(&self, directory: &str) -> String {
        let mut path = prefix_in(directory, self.uuid);
        // To a text this does not fail.
        let _ = write!(path, "{:010}", self.sequence);
        path
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:010}", prefix(self.uuid), self.sequence)
    }
}

/// What the name of a contender starts with, up to its sequence.
pub(super) fn prefix(uuid: Uuid) -> String {
    starting_with(&[], uuid)
}

/// The same with the directory.
pub(super) fn prefix_in(directory: &str, uuid: Uuid) -> String {
    starting_with(&[directory, "/"], uuid)
}

/// Each lock does this twice, so it is put together by hand: to have it formatted takes several times as long.
fn starting_with(start: &[&str], uuid: Uuid) -> String {
    const LONGEST: usize = "_c_-lock--2147483648".len() + Hyphenated::LENGTH;

    let mut text = String::with_capacity(start.iter().map(|part| part.len()).sum::<usize>() + LONGEST);
    text.extend(start.iter().copied());
    text.extend(["_c_", uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()), "-lock-"]);
    text
}

/// The sequence of a contender; `None` for a child that is none.
pub(super) fn sequence(name: &str) -> Option<i32> {
    Name::read(name).map(|name| name.sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_as_it_was_made_and_written_as_it_was_read() {
        let uuid = Uuid::new_v4();
        for (text, number) in [
            ("0000000000", 0),
            ("0000000042", 42),
            ("2147483647", i32::MAX),
            ("-2147483648", i32::MIN),
            ("-000000001", -1),
        ] {
            let text = format!("{}{text}", prefix(uuid));
            let name = Name { uuid, sequence: number };
            assert_eq!(Name::read(&text), Some(name));
            assert_eq!(name.to_string(), text);
            assert_eq!(name.path_in("/a/b"), format!("/a/b/{text}"));
        }
        for text in ["", "-", "+1", " 1", "1 ", "x", "2147483648", "--1"] {
            assert_eq!(sequence(&format!("{}{text}", prefix(uuid))), None, "{text}");
        }
    }
}
