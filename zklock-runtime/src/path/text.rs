//! The contents of a `LockPath`. Besides its text, the path of an error can have marks, which are bits that
//! `error::marks` defines, and links to the enclosing calls. Comparisons, hashing and `Debug` see only the text.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use super::LockPath;
use crate::error::Caller;

/// This enum has the size of an `Arc<str>`. A field for the marks would enlarge every lock, future and error.
#[derive(Clone)]
pub(super) enum Text {
    Plain(Arc<str>),
    Marked(Arc<Marked>),
}

pub(super) struct Marked {
    text: Arc<str>,
    marks: u8,
    callers: Vec<Caller>,
}

impl Text {
    pub(super) fn get(&self) -> &Arc<str> {
        match self {
            Self::Plain(text) => text,
            Self::Marked(marked) => &marked.text,
        }
    }
}

impl LockPath {
    pub(crate) fn marks(&self) -> u8 {
        match &self.0 {
            Text::Plain(_) => 0,
            Text::Marked(marked) => marked.marks,
        }
    }

    /// Adds `marks` to this path, but not to its earlier clones.
    pub(crate) fn add_marks(&mut self, marks: u8) {
        self.set_facts(self.marks() | marks, self.callers().to_vec());
    }

    pub(crate) fn callers(&self) -> &[Caller] {
        match &self.0 {
            Text::Plain(_) => &[],
            Text::Marked(marked) => &marked.callers,
        }
    }

    /// Adds `callers` to this path, but not to its earlier clones.
    pub(crate) fn add_callers(&mut self, callers: &[Caller]) {
        self.set_facts(self.marks(), [self.callers(), callers].concat());
    }

    fn set_facts(&mut self, marks: u8, callers: Vec<Caller>) {
        self.0 = Text::Marked(Arc::new(Marked { text: self.text().clone(), marks, callers }));
    }

    /// Returns the path without its marks and links.
    pub(crate) fn unmarked(self) -> Self {
        match &self.0 {
            Text::Plain(_) => self,
            Text::Marked(marked) => Self(Text::Plain(marked.text.clone())),
        }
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
