use std::fmt;

use crate::{error::Error, path::LockPath};

/// What one call locks: one path, or several in the order in which every process takes them.
#[derive(Clone, Debug)]
pub struct Paths {
    first: LockPath,
    /// Sorted and different, as all of them are together.
    others: Vec<LockPath>,
}

impl Paths {
    /// So many paths can be locked at once: each takes a request of its own, and all of them wait for the slowest.
    const MOST: usize = 1000;

    /// Sorts them, and drops what is there twice.
    pub(crate) fn new(paths: impl IntoIterator<Item = Result<LockPath, Error>>) -> Result<Self, Error> {
        let mut paths = paths.into_iter().collect::<Result<Vec<_>, _>>()?;
        paths.sort_unstable();
        paths.dedup();
        if paths.len() > Self::MOST {
            return Err(Error::Config {
                reason: format!(
                    "{} paths are too many for one call, which can lock {}: lock one that stands for all of them",
                    paths.len(),
                    Self::MOST
                ),
            });
        }
        let mut paths = paths.into_iter();
        let first = paths.next().ok_or_else(|| Error::Config {
            reason: "there is no path in the list, so there is nothing to lock".to_owned(),
        })?;
        Ok(Self { first, others: paths.collect() })
    }

    pub(crate) fn first(&self) -> &LockPath {
        &self.first
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LockPath> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// The path, if it is one alone.
    pub(crate) fn single(self) -> Result<LockPath, Self> {
        if self.others.is_empty() { Ok(self.first) } else { Err(self) }
    }

    /// Names all of them at once. No path has an empty segment, so that different lists have different names.
    #[cfg(feature = "sqlx")]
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

/// For operators: the first few, and how many more there are.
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
        assert_eq!(many(Paths::MOST).unwrap().iter().count(), Paths::MOST);
        assert!(many(Paths::MOST + 1).unwrap_err().to_string().contains("1001 paths are too many"));
        assert!(many(12).unwrap().to_string().ends_with("and 4 more"));
    }

    #[cfg(feature = "sqlx")]
    #[test]
    fn g14_different_lists_have_different_names() {
        assert_ne!(paths(&["/a", "/b"]).unwrap().name(), paths(&["/a/b"]).unwrap().name());
        assert_ne!(paths(&["/a", "/b/c"]).unwrap().name(), paths(&["/a/b", "/c"]).unwrap().name());
    }
}
