//! Formats and parses the names of the nodes in a lock's queue.

use std::fmt::{self, Write as _};

use uuid::{Uuid, fmt::Hyphenated};

/// The maximum number of bytes that a queue node's name adds to its directory's path: a slash,
/// `_c_`, the UUID, `-lock-` and an eleven-character sequence number.
pub(crate) const LENGTH: usize = 1 + 3 + Hyphenated::LENGTH + 6 + 11;

/// The name of a node in a lock's queue. It follows Curator's `InterProcessMutex`, so that Java and
/// Rust services exclude each other on one path.
///
/// Only the UUID and the number are stored. The full text would take a tenth of the memory of a
/// held lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    /// The id of the attempt that created the node.
    pub(crate) uuid: Uuid,
    pub(crate) sequence: i32,
}

impl Name {
    /// Parses the name of a child of a lock's directory. Returns `None` if the child is not a queue
    /// node.
    ///
    /// The server formats the number with Java's `%010d`, which gives ten digits, or a sign and
    /// nine or ten digits.
    pub(crate) fn read(name: &str) -> Option<Self> {
        let (uuid, rest) = name.strip_prefix("_c_")?.split_at_checked(Hyphenated::LENGTH)?;
        let sequence = rest.strip_prefix("-lock-")?;
        let uuid = Uuid::try_parse(uuid).ok()?;
        let digits = sequence.strip_prefix('-').unwrap_or(sequence);
        if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        Some(Self { uuid, sequence: sequence.parse().ok()? })
    }

    /// Returns the path of the node with this name in `directory`.
    pub(crate) fn path_in(&self, directory: &str) -> String {
        let mut path = prefix_in(directory, self.uuid);
        // Writing to a `String` cannot fail.
        let _ = write!(path, "{:010}", self.sequence);
        path
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:010}", prefix(self.uuid), self.sequence)
    }
}

/// Returns the name of a queue node, without the sequence number that the server appends.
pub(crate) fn prefix(uuid: Uuid) -> String {
    starting_with(&[], uuid)
}

/// Returns the path of a queue node in `directory`, without the sequence number that the server
/// appends.
pub(crate) fn prefix_in(directory: &str, uuid: Uuid) -> String {
    starting_with(&[directory, "/"], uuid)
}

/// Joins the parts in `start` and appends `_c_<uuid>-lock-`. Each acquire does this twice, so it
/// avoids the overhead of `format!`.
fn starting_with(start: &[&str], uuid: Uuid) -> String {
    const LONGEST: usize = "_c_-lock--2147483648".len() + Hyphenated::LENGTH;

    let mut text = String::with_capacity(start.iter().map(|part| part.len()).sum::<usize>() + LONGEST);
    text.extend(start.iter().copied());
    text.extend(["_c_", uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()), "-lock-"]);
    text
}

/// Returns the sequence number in a child's name, or `None` if the child is not a queue node.
pub(crate) fn sequence(name: &str) -> Option<i32> {
    Name::read(name).map(|name| name.sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_name_round_trips() {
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
