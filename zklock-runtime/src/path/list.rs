//! The sorted list of paths that one call locks.

use std::fmt;

use crate::{
    error::{Error, Topic},
    path::LockPath,
};

/// The paths that one call locks, in the order in which every process acquires them. The list is
/// never empty.
#[derive(Clone, Debug)]
pub struct Paths {
    first: LockPath,
    /// The remaining paths. They are sorted, distinct, and all greater than `first`.
    others: Vec<LockPath>,
}

impl Paths {
    /// The maximum number of paths in one call. Each path needs its own request, and the first
    /// paths stay locked until the last one is granted.
    pub(crate) const MAX_PATHS: usize = 1000;

    /// Sorts the paths and removes duplicates. Fails if a path is invalid, or if the list is empty
    /// or too long.
    pub(crate) fn new(paths: impl IntoIterator<Item = Result<LockPath, Error>>) -> Result<Self, Error> {
        let mut list = PathList::new();
        let mut paths = paths.into_iter();
        while !list.is_refused()
            && let Some(path) = paths.next()
        {
            list.push(path);
        }
        list.finish()
    }

    pub(crate) fn first(&self) -> &LockPath {
        &self.first
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LockPath> {
        std::iter::once(&self.first).chain(&self.others)
    }

    pub(crate) fn contains(&self, path: &LockPath) -> bool {
        self.first == *path || self.others.binary_search(path).is_ok()
    }

    /// Returns the only path, or gives the list back if it has several.
    pub(crate) fn single(self) -> Result<LockPath, Self> {
        if self.others.is_empty() { Ok(self.first) } else { Err(self) }
    }

    /// Returns a string that identifies this list. The paths are separated by `//`, which no path
    /// contains, so different lists have different names.
    pub(crate) fn name(&self) -> String {
        let paths: Vec<_> = self.iter().map(LockPath::as_str).collect();
        paths.join("/")
    }
}

impl From<LockPath> for Paths {
    fn from(first: LockPath) -> Self {
        Self { first, others: Vec::new() }
    }
}

/// Shows the first eight paths and the number of remaining ones, for spans and logs.
impl fmt::Display for Paths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 8;
        write!(f, "{}", self.first)?;
        for path in self.others.iter().take(SHOWN - 1) {
            write!(f, ", {path}")?;
        }
        match self.others.len().saturating_sub(SHOWN - 1) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// Collects [`Paths`] in bounded memory from a source that may never end.
#[derive(Debug)]
pub struct PathList(Result<Vec<LockPath>, Error>);

impl PathList {
    /// The length at which duplicates are removed and the limit is checked. A shorter list is read to its
    /// end, so that its error names an invalid path or the exact number of paths.
    const CAPACITY: usize = 1 << 16;

    /// Starts an empty list.
    #[expect(clippy::new_without_default, reason = "the generated code names this function")]
    pub fn new() -> Self {
        Self(Ok(Vec::new()))
    }

    /// Adds a path, or records the first error.
    pub fn push(&mut self, path: Result<LockPath, Error>) {
        let Ok(paths) = &mut self.0 else { return };
        let pushed = path.and_then(|path| {
            paths.push(path);
            if paths.len() < Self::CAPACITY { Ok(()) } else { compact(paths, "the first ") }
        });
        if let Err(error) = pushed {
            self.0 = Err(error);
        }
    }

    /// Returns `true` if `finish` will fail, so that the caller can stop reading its source.
    pub fn is_refused(&self) -> bool {
        self.0.is_err()
    }

    /// Returns the sorted paths.
    ///
    /// # Errors
    ///
    /// Fails if a path was invalid, or if the list is empty or too long.
    pub fn finish(self) -> Result<Paths, Error> {
        let mut paths = self.0?;
        compact(&mut paths, "")?;
        let mut paths = paths.into_iter();
        let first = paths
            .next()
            .ok_or_else(|| refusal("there is no path in the list; pass at least one path to lock"))?;
        Ok(Paths { first, others: paths.collect() })
    }
}

/// Sorts `paths` and removes duplicates. If too many remain, the error's message begins with `prefix`.
fn compact(paths: &mut Vec<LockPath>, prefix: &str) -> Result<(), Error> {
    paths.sort_unstable();
    paths.dedup();
    if paths.len() <= Paths::MAX_PATHS {
        return Ok(());
    }
    Err(refusal(format!(
        "{prefix}{} paths are too many for one call, which can lock at most {}; lock a single path that represents all of them",
        paths.len(),
        Paths::MAX_PATHS
    )))
}

fn refusal(reason: impl Into<String>) -> Error {
    Error::config(reason).about(Topic::ListLength)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(paths: &[&str]) -> Result<Paths, Error> {
        Paths::new(paths.iter().map(|path| LockPath::new(path)))
    }

    #[test]
    fn every_list_of_the_same_paths_is_in_one_order() {
        let one = paths(&["/b", "/a/b", "/a", "/b"]).unwrap();
        assert_eq!(one.to_string(), "/a, /a/b, /b");
        assert_eq!(one.to_string(), paths(&["/a", "/b", "/a/b", "/a"]).unwrap().to_string());
        assert_eq!(paths(&["/a", "/a"]).unwrap().single().unwrap().as_str(), "/a");
    }

    #[test]
    fn a_list_that_cannot_be_locked_is_refused() {
        assert!(paths(&[]).unwrap_err().to_string().contains("no path in the list"));
        assert!(matches!(paths(&["/a", "b"]), Err(Error::InvalidPath { path, .. }) if path == "b"));
        let many = |count: usize| Paths::new((0..count).map(|id| LockPath::new(&format!("/{id}"))));
        assert_eq!(many(Paths::MAX_PATHS).unwrap().iter().count(), Paths::MAX_PATHS);
        assert!(many(Paths::MAX_PATHS + 1).unwrap_err().to_string().contains("1001 paths are too many"));
        assert!(many(12).unwrap().to_string().ends_with("and 4 more"));
    }

    #[cfg(feature = "sqlx")]
    #[test]
    fn g14_different_lists_have_different_names() {
        assert_ne!(paths(&["/a", "/b"]).unwrap().name(), paths(&["/a/b"]).unwrap().name());
        assert_ne!(paths(&["/a", "/b/c"]).unwrap().name(), paths(&["/a/b", "/c"]).unwrap().name());
    }
}
