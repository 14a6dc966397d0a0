//! Detects the placeholder syntax of other tools in a template: `:id`, `$id`, `#id`, `<id>` and `[id]`.

use proc_macro2::Ident;

use super::Part;

/// Finds the first such placeholder that names an argument which the template does not otherwise
/// use. Returns the text as written (`:id`) and the name inside it (`id`).
pub(super) fn find(segments: &[Vec<Part>], names: &[Ident]) -> Option<(String, String)> {
    let is_used = |name: &str| {
        segments
            .iter()
            .flatten()
            .any(|part| matches!(part, Part::Value { name: used, .. } if root(used) == name))
    };
    let is_meant = |value: &str| names.iter().any(|name| name == root(value)) && !is_used(root(value));

    segments.iter().find_map(|segment| {
        segment.iter().enumerate().find_map(|(index, part)| {
            let Part::Text(text) = part else { return None };
            text.char_indices().find_map(|(at, mark)| {
                let rest = &text[at + mark.len_utf8()..];
                let length = rest.find(|c: char| !(c.is_alphanumeric() || matches!(c, '_' | '.')));
                let (value, after) = rest.split_at(length.unwrap_or(rest.len()));

                let end = match mark {
                    // A colon counts only at the start of a segment. Elsewhere it is an ordinary
                    // separator, as in `/stock:items`.
                    ':' if at == 0 && index == 0 => "",
                    '$' | '#' => "",
                    '<' => ">",
                    '[' => "]",
                    _ => return None,
                };

                (after.starts_with(end) && is_meant(value))
                    .then(|| (format!("{mark}{value}{end}"), value.to_owned()))
            })
        })
    })
}

/// Returns the variable that a placeholder starts with: `order` for `order.id`.
fn root(value: &str) -> &str {
    value.split('.').next().unwrap_or(value)
}
