//! The contents of a `LockPath`. Besides its text, the path of an error can have marks, which are bits that
//! `error::marks` defines. Comparisons, hashing and `Debug` see only the text.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use super::LockPath;

/// This enum has the size of an `Arc<str>`. A field for the marks would enlarge every lock, future and error.
#[derive(Clone)]
pub(super) enum Text {
    Plain(Arc<str>),
    Marked(Arc<(Arc<str>, u8)>),
}

impl Text {
    pub(super) fn get(&self) -> &Arc<str> {
        match self {
            Self::Plain(text) => text,
            Self::Marked(marked) => &marked.0,
        }
    }
}

impl LockPath {
    pub(crate) fn marks(&self) -> u8 {
        match &self.0 {
            Text::Plain(_) => 0,
            Text::Marked(marked) => marked.1,
        }
    }

    /// Adds `marks` to this path, but not to its earlier clones.
    pub(crate) fn add_marks(&mut self, marks: u8) {
        self.0 = Text::Marked(Arc::new((self.text().clone(), self.marks() | marks)));
    }

    pub(crate) fn unmarked(self) -> Self {
        if self.marks() == 0 { self } else { Self(Text::Plain(self.text().clone())) }
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl Eq for Text {}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> Ordering {
        self.get().cmp(other.get())
    }
}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.get().hash(state);
    }
}
