//! Formats holders and waiters for `ls`, `show` and `break`.

use std::{fmt::Write, time::SystemTime};

use zklock::{__private::typed::excerpt, LockEntry};

use crate::output::escape;

/// Formats `rows` in aligned columns, and escapes every cell. Long cells are shortened, because a
/// width above 65,535 would make the formatter panic.
pub(crate) fn format<const N: usize>(rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = rows.into_iter().map(|row| row.map(|cell| escape(&excerpt(&cell)))).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            // Writing to a `String` cannot fail.
            let _ = write!(line, "{cell:width$}  ");
        }
        line.trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the kind, the identity, the function and the time of the request of `entry`, with `-` for
/// an unknown value.
pub(crate) fn cells(entry: &LockEntry) -> [String; 4] {
    let known = |value: Option<String>| excerpt(value.as_deref().unwrap_or("-"));
    [
        entry.kind.to_string(),
        known(entry.identity.clone()),
        known(entry.function.clone()),
        known(entry.since.map(|since| age(since) + " ago")),
    ]
}

/// Formats the time since `since` in its two largest units. `since` comes from the store's clock, so
/// it can be in the future.
pub(crate) fn age(since: SystemTime) -> String {
    let age = since.elapsed().unwrap_or_default();
    match age.as_secs() {
        0..60 => format!("{:.1}s", age.as_secs_f64()),
        seconds @ 60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds @ 3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds % 3600 / 60),
        seconds => format!("{}d{:02}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}
