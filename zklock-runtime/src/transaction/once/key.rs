use std::{
    fmt::{Display, Write},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use sha2::{Digest, Sha256};

use crate::{
    error::Error,
    path::{LockPath, Part},
};

/// Names the effect of one call: two calls with the same template and key have it once between them.
#[derive(Debug)]
pub struct Once {
    /// Tells it from all others of this process.
    pub(crate) number: u64,
    /// That of the path, with its values left out: `/accounts/{}`. The path itself where there is none.
    pub(crate) template: String,
    /// As it is stored.
    pub(crate) key: String,
    /// Module, type and name of the function.
    pub(crate) function: String,
    /// What a repeat must agree in, if that is asked for.
    pub(crate) parameters: Option<String>,
    pub(crate) path: LockPath,
    /// How long it is remembered; `None` for ever.
    pub(crate) keep: Option<Duration>,
}

/// What an annotation says of `once`, in a constant.
#[derive(Debug)]
pub struct OnceSpec {
    /// The name of an item within the function. Unlike `module_path!` it has the type and the trait of a method.
    pub function: fn() -> &'static str,
    /// That of the path with `{}` for each value; `None` where it has none.
    pub template: Option<&'static str>,
    /// `once = ".."`; empty for once a path.
    pub key: &'static [Part],
    /// `same`; empty where it is not given.
    pub same: &'static [Part],
    /// `keep`; `None` for ever.
    pub keep: Option<Duration>,
}

impl Once {
    /// `whole_name`: that of the effect where there is neither a template nor a key: all that is locked.
    pub(crate) fn new(
        spec: &OnceSpec,
        path: LockPath,
        whole_name: &str,
        key: &[&dyn Display],
        same: &[&dyn Display],
    ) -> Result<Self, Error> {
        // Once for each path: it is the whole name, however the path was made.
        let template = spec.template.filter(|_| !spec.key.is_empty()).unwrap_or(whole_name).to_owned();
        let key = fill(spec.key, key);
        if let Some((argument, key)) = key.blank {
            return Err(blank(key, argument));
        }
        let same = (!spec.same.is_empty()).then(|| fill(spec.same, same).text);
        Ok(Self::assemble(
            path,
            &template,
            &key.text,
            &function_around((spec.function)()),
            same.as_deref(),
            spec.keep,
        ))
    }

    /// Without the attribute: `name` stands for the template and for the function.
    pub(crate) fn named(
        path: LockPath,
        name: &str,
        key: &str,
        same: Option<&str>,
        keep: Option<Duration>,
    ) -> Result<Self, Error> {
        for (value, argument) in [(name, "name"), (key, "key")] {
            if value.trim().is_empty() {
                return Err(blank(value.to_owned(), argument));
            }
        }
        if keep == Some(Duration::ZERO) {
            let reason =
                "what is kept for no time happens again: `keep(None)` remembers it for ever".to_owned();
            return Err(Error::Config { reason });
        }
        Ok(Self::assemble(path, name, key, name, same, keep))
    }

    fn assemble(
        path: LockPath,
        template: &str,
        key: &str,
        function: &str,
        same: Option<&str>,
        keep: Option<Duration>,
    ) -> Self {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        Self {
            number: NUMBERS.fetch_add(1, Ordering::Relaxed),
            template: stored(template),
            key: stored(key),
            function: stored(function),
            parameters: same.map(stored),
            keep: keep.filter(|&keep| keep <= LONGEST_KEEP),
            path,
        }
    }
}

/// The function that an item is in, without what changes while it stays the same one: blocks that other attributes put around its
/// body, and lifetimes, which only some compilers print.
fn function_around(item: &str) -> String {
    let mut function = item.rsplit_once("::").map_or(item, |(around, _)| around);
    while let Some((around, _)) = function.rsplit_once("::").filter(|(_, last)| last.starts_with('{')) {
        function = around;
    }
    function.replace("'_, ", "").replace("<'_>", "")
}

fn blank(key: String, argument: &str) -> Error {
    Error::InvalidKey {
        key,
        argument: Some(argument.to_owned()),
        reason: "it is empty or blank, and would be one key for all who forgot to fill it in".to_owned(),
    }
}

/// What is kept for longer is kept for ever: no database can add so much to a date.
const LONGEST_KEEP: Duration = Duration::from_hours(24 * 366 * 100);

struct Filled {
    text: String,
    /// The first value that is empty or white space, and its name.
    blank: Option<(&'static str, String)>,
}

/// Puts the values into the text. Different values give different texts: where there are several, whatever could be taken for
/// the text between them is escaped in them.
fn fill(parts: &[Part], values: &[&dyn Display]) -> Filled {
    let is_value = |part: &Part| matches!(part, Part::Value(_));
    let first = parts.iter().position(is_value).unwrap_or(0);
    let last = parts.iter().rposition(is_value).unwrap_or(0);
    let between = |c: char| {
        parts
            .get(first..last)
            .unwrap_or_default()
            .iter()
            .any(|part| matches!(part, Part::Text(text) if text.contains(c)))
    };
    let mut filled = Filled { text: String::new(), blank: None };
    let mut values = values.iter();
    for part in parts {
        let name = match part {
            Part::Text(text) => {
                filled.text.push_str(text);
                continue;
            }
            Part::Value(name) => name,
        };
        let value = values.next().map(ToString::to_string).unwrap_or_default();
        if value.trim().is_empty() && filled.blank.is_none() {
            filled.blank = Some((name, value.clone()));
        }
        if first == last {
            filled.text.push_str(&value);
            continue;
        }
        for c in value.chars() {
            if c == ESCAPE || between(c) {
                filled.text.push(ESCAPE);
            }
            filled.text.push(c);
        }
    }
    filled
}

/// The attribute refuses it in the text between values.
const ESCAPE: char = '\\';

/// The longest text, in bytes, that the columns take.
const LONGEST: usize = 512;

/// As it stands, if every database can keep it so; else its hash.
fn stored(text: &str) -> String {
    if text.len() <= LONGEST && !text.contains('\0') && !text.starts_with(HASHED) {
        return text.to_owned();
    }
    let mut hashed = String::from(HASHED);
    for byte in Sha256::digest(text.as_bytes()) {
        // Writing to a string does not fail.
        let _ = write!(hashed, "{byte:02x}");
    }
    hashed
}

const HASHED: &str = "sha256:";

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &[Part] = &[Part::Value("a"), Part::Text("-"), Part::Value("b")];

    fn two(a: &str, b: &str) -> String {
        fill(TWO, &[&a, &b]).text
    }

    #[test]
    fn g14_different_values_are_different_keys() {
        let values = ["", "-", "--", "\\", "\\-", "-\\", "a", "a-", "-a", "a-b", "a\\-b", "\\\\"];
        let mut seen = std::collections::HashMap::new();
        for a in values {
            for b in values {
                if let Some(other) = seen.insert(two(a, b), (a, b)) {
                    panic!("{:?} and {other:?} are one key", (a, b));
                }
            }
        }
        assert_eq!(two("7", "2026"), "7-2026");
    }

    #[test]
    fn g14_a_value_alone_is_the_key_as_it_stands() {
        for value in ["a", "A", "a ", " a", "a\\b", "ä", "😀"] {
            assert_eq!(stored(&fill(&[Part::Value("key")], &[&value]).text), value);
        }
    }

    #[test]
    fn g14_what_a_database_cannot_keep_is_hashed() {
        let long = "x".repeat(LONGEST + 1);
        let texts = [&long, &format!("{long}x"), "a\0", "a\0\0", "sha256:", &stored(&long)];
        let stored: std::collections::HashSet<_> = texts.iter().map(|text| stored(text)).collect();
        assert_eq!(stored.len(), texts.len());
        assert!(stored.iter().all(|key| key.len() == HASHED.len() + 64), "{stored:?}");
    }
}
