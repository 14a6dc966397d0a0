//! Builds a call's idempotency key from its templates and arguments.

use std::{
    collections::HashSet,
    fmt::Display,
    sync::{OnceLock, atomic::AtomicBool},
    time::Duration,
};

use sha2::{Digest, Sha256};

use crate::{
    collect,
    error::Error,
    path::{LockPath, Part, list::Paths},
};

/// The idempotency key of one call. Of all calls with the same `template` and `key`, at most one
/// commits.
pub struct Once {
    /// The scope of the key, which the column `template` stores: a name, a path template or a path.
    pub(crate) template: String,
    /// Whether `template` is the locked path.
    pub(crate) is_scoped_by_path: bool,
    /// The key in its stored form, which may be a hash.
    pub(crate) key: String,
    /// The name of the operation. Operations that share a scope cannot replay each other's records.
    pub(crate) function: String,
    /// The text of the `same` option with the call's values filled in, in the form that [`stored`] returns.
    same: Option<String>,
    /// What the call's record stores for `same`, which is the [`keyed_hash`] of that text.
    pub(crate) parameters: Option<String>,
    /// The locked paths, in the form that [`stored_paths`] returns.
    pub(crate) path: String,
    paths: Paths,
    /// Whether the record of a call with other paths counts as this call's.
    pub(crate) accepts_any_path: bool,
    /// The first path that the call locks. Most calls lock only one.
    pub(crate) first_path: LockPath,
    /// How long the record is kept after its result has been stored. `None` means forever.
    pub(crate) keep: Option<Duration>,
    /// Set if a COMMIT of this call got no reply. A later attempt must then prove that the synchronous replicas have
    /// the record, and this is the time limit for each step of that proof.
    pub(crate) proof_limit: OnceLock<Duration>,
    /// Set from an attempt whose body has failed on a broken connection, until another attempt finds the key free. A
    /// record may meanwhile come from that body's own COMMIT.
    pub(crate) has_unconfirmed_rollback: AtomicBool,
    /// The value of PostgreSQL's setting `role` when the key was claimed.
    #[cfg(feature = "postgres")]
    pub(crate) role: crate::sync::Mutex<String>,
    /// The qualified name of the record's table, if the key was claimed under an unqualified one. The body may
    /// change the `search_path`.
    #[cfg(feature = "postgres")]
    pub(crate) found_table: crate::sync::Mutex<Option<String>>,
    /// Whether the `search_path` of the connection that claimed the key did not lead to the key's table.
    pub(crate) is_table_off_path: AtomicBool,
    /// The table in which the key was claimed, if the claim's own statement has reported that.
    pub(crate) sighting: crate::sync::Mutex<Option<Sighting>>,
}

/// A table `zklock_once` as one transaction has seen it.
#[derive(Debug)]
pub struct Sighting {
    /// Identifies the table among all servers, databases and schemas. This is empty for an SQLite database in memory.
    pub(crate) place: String,
    /// Shows later whether the table was committed, because the transaction may have created it and then rolled back.
    /// On PostgreSQL, this is the id of the creating transaction, and on SQLite the database's `schema_version`. Zero
    /// means that the table is certainly committed.
    pub(crate) version: i64,
}

impl_debug!(Once, |once| template: once.template, key: once.key, function: once.function, path: once.path);

/// The `once` options of an attribute, which the macro emits as a constant.
#[derive(Debug)]
pub struct OnceSpec {
    /// The `name` option.
    pub name: &'static str,
    /// The text under which the keys are stored, or `None` if that is the locked path.
    pub scope: Option<&'static str>,
    /// The template of the `key` option, or empty if the option is absent.
    pub key: &'static [Part],
    /// The template of the `same` option, or empty if the option is absent.
    pub same: &'static [Part],
    /// The `keep` option. `None` keeps the record forever.
    pub keep: Option<Duration>,
}

impl Once {
    /// Builds the key from the attribute's templates and the call's values.
    pub(crate) fn new(
        spec: &OnceSpec,
        paths: &Paths,
        key: &[&dyn Display],
        same: &[&dyn Display],
    ) -> Result<Self, Error> {
        let template = spec.scope.map_or_else(|| paths.name(), str::to_owned);

        let key = fill(spec.key, key)?;
        if let Some((argument, key)) = key.blank {
            return Err(blank(key, argument));
        }

        let same = if spec.same.is_empty() { None } else { Some(fill(spec.same, same)?.text) };
        let mut once = Self::assemble(paths, &template, &key.text, spec.name, same.as_deref(), spec.keep);
        once.is_scoped_by_path = spec.scope.is_none();
        Ok(once)
    }

    /// Builds the key for `Lock::once`, which has no attribute. `name` serves as both the template
    /// and the function name.
    pub(crate) fn named(
        paths: &Paths,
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
        let mut once = Self::assemble(paths, name, key, name, same, None);
        once.set_keep(keep)?;
        Ok(once)
    }

    /// Sets a `keep` that is known only at run time, so that the macro could not check it.
    pub(crate) fn set_keep(&mut self, keep: Option<Duration>) -> Result<(), Error> {
        if keep == Some(Duration::ZERO) {
            let reason = "`keep` must not be zero, because the call could then run again immediately; use \
                 `None` to keep the key forever";
            return Err(Error::config(reason));
        }
        self.keep = keep.filter(|&keep| keep <= LONGEST_KEEP);
        Ok(())
    }

    /// Replaces the function name that is stored in the record, and nothing else.
    pub(crate) fn rename(&mut self, name: &str) {
        self.function = stored(name);
    }

    /// Returns the key as error messages show it. For a call without a key, that is its scope.
    pub(crate) fn shown_key(&self) -> &str {
        if self.key.is_empty() { &self.template } else { &self.key }
    }

    /// Returns whether a record with `parameters` was written with this call's values of `same`. If
    /// either side has no `same`, there is nothing to compare. Releases before 0.3 may have stored the text itself.
    pub(crate) fn accepts_parameters(&self, parameters: Option<&str>) -> bool {
        let (Some(first), Some(same)) = (parameters, &self.same) else { return true };
        first == same || first == keyed_hash(&self.key, same)
    }

    /// Returns whether a record with `path` may belong to this request. One common path is enough, so a
    /// function can gain or lose a lock and keep its keys.
    ///
    /// A call without a key is identified by its scope alone. A common path that the record does not name cannot
    /// count, because the call then looks the same as another request that has reused the key.
    pub(crate) fn accepts_path(&self, path: &str) -> bool {
        if self.accepts_any_path || self.key.is_empty() {
            return true;
        }
        // Releases before 0.4 stored only the hash of a long list.
        if path.starts_with(HASHED) {
            return path == stored(&self.paths.name());
        }

        // The paths of a list are joined with an extra `/`, so splitting removes all leading slashes but the first.
        let first_paths: HashSet<_> = path.split("//").map(|path| path.trim_start_matches('/')).collect();
        self.paths.iter().any(|path| first_paths.contains(path.as_str().trim_start_matches('/')))
    }

    fn assemble(
        paths: &Paths,
        template: &str,
        key: &str,
        function: &str,
        same: Option<&str>,
        keep: Option<Duration>,
    ) -> Self {
        let key = stored(key);
        let same = same.map(stored);
        let parameters = same.as_ref().map(|same| keyed_hash(&key, same));

        Self {
            #[cfg(feature = "postgres")]
            role: crate::sync::Mutex::default(),
            #[cfg(feature = "postgres")]
            found_table: crate::sync::Mutex::default(),
            is_table_off_path: AtomicBool::new(false),
            sighting: crate::sync::Mutex::default(),
            proof_limit: OnceLock::new(),
            has_unconfirmed_rollback: AtomicBool::new(false),
            template: stored(template),
            is_scoped_by_path: false,
            key,
            function: stored(function),
            same,
            parameters,
            keep: keep.filter(|&keep| keep <= LONGEST_KEEP),
            path: stored_paths(paths),
            paths: paths.clone(),
            accepts_any_path: false,
            first_path: paths.first().clone(),
        }
    }
}

fn blank(key: String, argument: &str) -> Error {
    Error::invalid_key(
        key,
        Some(argument.to_owned()),
        "it is empty or blank, so all callers without a key would share one stored result".to_owned(),
    )
}

/// A longer `keep` is treated as forever, because adding it to a date could overflow in the
/// database.
const LONGEST_KEEP: Duration = Duration::from_hours(24 * 366 * 100);

struct Filled {
    text: String,
    /// The name and text of the first value that is empty or only whitespace.
    blank: Option<(&'static str, String)>,
}

/// Fills `values` into a key template. If the template has several values, each character of a
/// value that also occurs in a separator is escaped. Otherwise `{a}-{b}` would give the same key
/// for `("x-y", "z")` and `("x", "y-z")`.
fn fill(parts: &[Part], values: &[&dyn Display]) -> Result<Filled, Error> {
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

        let mut value = String::new();
        if let Some(next) = values.next()
            && let Err(reason) = collect::append(&mut value, next)
        {
            return Err(Error::invalid_key(value, Some((*name).to_owned()), reason));
        }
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
    Ok(filled)
}

/// The escape character for values in a key. The macro rejects it in the literal text between
/// values.
const ESCAPE: char = '\\';

/// The maximum length in bytes of the key columns of `zklock_once`.
const LONGEST: usize = 512;

/// Returns the stored form of `text`: the text itself, or its hash if it is too long, contains a
/// NUL, or looks like a hash.
fn stored(text: &str) -> String {
    if text.len() <= LONGEST && !text.contains('\0') && !text.starts_with(HASHED) {
        return text.to_owned();
    }
    format!("{HASHED}{}", hex::encode(Sha256::digest(text.as_bytes())))
}

const HASHED: &str = "sha256:";

/// Returns as many whole paths from the start of [`Paths::name`] as fit into a record. One path always fits.
///
/// A hash would cover the whole list, but could not show that a repeat with a further path has a path in common with
/// the first call. Release 0.3.0 would also replay such a record for any paths.
fn stored_paths(paths: &Paths) -> String {
    let mut text = paths.first().as_str().to_owned();
    for path in paths.iter().skip(1).map(LockPath::as_str) {
        if text.len() + 1 + path.len() > LONGEST {
            break;
        }
        text.push('/');
        text.push_str(path);
    }
    text
}

/// Returns the hash that a record stores in place of `same`. Both arguments are in their stored form, so
/// neither contains a NUL.
///
/// The `key` keeps equal values of different requests from having equal hashes. No result of [`stored`]
/// has this prefix, so a call cannot match a hash by sending it as a value.
fn keyed_hash(key: &str, same: &str) -> String {
    let hash = Sha256::new().chain_update(key).chain_update([0]).chain_update(same).finalize();
    format!("{HASHED}keyed:{}", hex::encode(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &[Part] = &[Part::Value("a"), Part::Text("-"), Part::Value("b")];

    fn two(a: &str, b: &str) -> String {
        fill(TWO, &[&a, &b]).unwrap().text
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
    fn g14_a_single_value_is_used_as_the_key_unchanged() {
        for value in ["a", "A", "a ", " a", "a\\b", "ä", "😀"] {
            assert_eq!(stored(&fill(&[Part::Value("key")], &[&value]).unwrap().text), value);
        }
    }

    fn call(paths: &[&str], key: &str, same: &str) -> Once {
        let paths = Paths::new(paths.iter().map(|path| LockPath::new(path))).unwrap();
        Once::assemble(&paths, "pay", key, "pay", Some(same), None)
    }

    #[test]
    fn g14_same_matches_its_text_and_its_hash_but_nothing_else() {
        let hash = keyed_hash("a", "100");
        assert_eq!(hash, "sha256:keyed:630437c3616d58b2a625e687b9d1048bd7ab184fb8988ec65d24fc5b5ebec0f5");

        let accepts = |key, same, stored| call(&["/a"], key, same).accepts_parameters(stored);
        assert!(
            accepts("a", "100", Some("100")) && accepts("a", "100", Some(&hash)) && accepts("a", "100", None)
        );
        assert!(!accepts("a", "101", Some("100")) && !accepts("a", "101", Some(&hash)));
        assert!(!accepts("b", "100", Some(&hash)) && !accepts("a", &hash, Some(&hash)));
    }

    #[test]
    fn g14_a_record_must_share_one_whole_path_with_the_call() {
        let once = call(&["/a/1", "/b/2"], "key", "");
        for path in ["/a/1", "/b/2", &once.path, "/0//b/2//c"] {
            assert!(once.accepts_path(path), "{path}");
        }
        for path in ["/a", "/a/10", "/a/1/b/2", "/x/b/2", "/a//1", "/a/2//b/1", &stored(&"/c/".repeat(200))] {
            assert!(!once.accepts_path(path), "{path}");
        }
        assert!(call(&["/a"], "", "").accepts_path("/b"));
    }

    #[test]
    fn g14_a_record_names_the_whole_paths_that_fit() {
        let path = |letter: &str, length: usize| format!("/{}", letter.repeat(length - 1));
        let first = path("a", 255);

        let fitting = path("b", 256);
        assert_eq!(call(&["/c", &fitting, &first], "key", "").path, format!("{first}/{fitting}"));
        assert_eq!(call(&["/c", &path("b", 257), &first], "key", "").path, first);
    }

    #[test]
    fn g14_a_key_that_a_database_cannot_store_is_hashed() {
        let long = "x".repeat(LONGEST + 1);
        let texts = [&long, &format!("{long}x"), "a\0", "a\0\0", "sha256:", &stored(&long)];
        let stored: HashSet<_> = texts.iter().map(|text| stored(text)).collect();
        assert_eq!(stored.len(), texts.len());
        assert!(stored.iter().all(|key| key.len() == HASHED.len() + 64), "{stored:?}");
    }
}
