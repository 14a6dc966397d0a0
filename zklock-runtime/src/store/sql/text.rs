//! Formats comma-separated lists for SQL statements.

use std::fmt::{Result, Write};

/// Writes each item with `write` and separates the items with commas.
pub(in crate::store) fn list<T>(items: &[T], write: impl Fn(&mut String, &T) -> Result) -> String {
    let mut text = String::new();
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            text.push_str(", ");
        }
        // Writing to a `String` cannot fail.
        let _ = write(&mut text, item);
    }
    text
}

pub(crate) fn numbers(items: &[i64]) -> String {
    list(items, |text, number| write!(text, "{number}"))
}
