//! Refuses the placeholder syntax of other tools in a path, such as `:id`, `$id` or `<id>`.
//!
//! zklock would take that text literally. All calls would then share one lock, and would not exclude
//! the functions that lock `/orders/{id}`.

use proc_macro2::Ident;

use super::Part;

/// Returns the error message for the first such placeholder. `names` are the function's arguments.
pub(super) fn find(segments: &[Vec<Part>], names: &[Ident]) -> Option<String> {
    let is_used = |name: &str| {
        segments
            .iter()
            .flatten()
            .any(|part| matches!(part, Part::Value { name: used, .. } if root(used) == name))
    };
    let unused: Vec<_> = names.iter().map(Ident::to_string).filter(|name| !is_used(name)).collect();

    let mut parts = segments.iter().flat_map(|segment| segment.iter().enumerate());
    let marked = parts.find_map(|(index, part)| match part {
        Part::Text(text) => marked_argument(text, index == 0, &unused),
        Part::Value { .. } => None,
    });

    let (written, advice) = if let Some((written, value)) = marked {
        (written, format!("write `{{{value}}}`"))
    } else {
        // A route may call a value `:id` although the argument is `order_id` or `order`.
        let example = unused.iter().find(|name| *name != "self").or(unused.first())?;
        let (written, _) = segments
            .iter()
            .filter_map(|segment| route_parameter(segment))
            .find(|(_, name)| !is_used(name))?;
        (written, format!("put an argument in braces, as in `{{{example}}}`"))
    };

    Some(format!(
        "`{written}` is not a placeholder, so all calls would share one lock; {advice}. If the text is \
         intended, write the path as an expression of type `LockPath`"
    ))
}

/// Finds one of the `arguments` behind a mark in `text`. Returns the text as written (`:id`) and the
/// value inside it (`id`).
fn marked_argument<'a>(
    text: &'a str,
    starts_segment: bool,
    arguments: &[String],
) -> Option<(&'a str, &'a str)> {
    text.char_indices().find_map(|(at, mark)| {
        let before = &text[..at];
        let rest = &text[at + mark.len_utf8()..];
        let length = rest.find(|c: char| !(is_in_name(c) || c == '.'));
        let (value, after) = rest.split_at(length.unwrap_or(rest.len()));

        // After a word or a value, a colon is an ordinary separator, as in `/stock:items`.
        let starts_word = if before.is_empty() { starts_segment } else { before.ends_with(['-', '_', '.']) };
        let end = match mark {
            ':' | '*' if starts_word => "",
            '$' | '#' => "",
            '<' => ">",
            '[' => "]",
            _ => return None,
        };

        let is_placeholder = after.starts_with(end) && arguments.iter().any(|name| name == root(value));
        is_placeholder.then(|| (&text[at..text.len() - after.len() + end.len()], value.trim_end_matches('.')))
    })
}

/// Returns the text and the name of a segment that has the form `:id`, `<id>` or `<int:id>`.
fn route_parameter(segment: &[Part]) -> Option<(&str, &str)> {
    let [Part::Text(text)] = segment else { return None };
    let name = match text.strip_prefix(':') {
        Some(name) => name,
        None => text.strip_prefix('<')?.strip_suffix('>')?.rsplit(':').next()?,
    };
    (name.starts_with(char::is_alphabetic) && name.chars().all(is_in_name)).then_some((text, name))
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the variable that a placeholder starts with: `order` for `order.id`.
fn root(value: &str) -> &str {
    value.split('.').next().unwrap_or(value)
}
