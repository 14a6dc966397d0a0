//! Enforces ZooKeeper's rule that no lock can be nested below an unfair lock.

use std::collections::{HashMap, HashSet};

use crate::{
    error::Error,
    kind::{Kind, mixed_fairness},
    path::LockPath,
};

/// Tracks which locked paths lie below others. On ZooKeeper an unfair lock is an ephemeral node,
/// which cannot have children, and this store rejects the same combinations.
///
/// Tracking starts with the first unfair lock, so programs without unfair locks pay nothing.
#[derive(Default)]
pub(super) struct Tree {
    is_tracking: bool,
    unfair: HashSet<Box<str>>,
    /// The number of queues below each path.
    below: HashMap<Box<str>, usize>,
}

impl Tree {
    /// Starts to track which locked paths lie below others. This must be called before the first
    /// unfair lock is added. `in_use` has the paths that are already in use, which are all fair locks.
    pub(super) fn start_tracking<'a>(&mut self, in_use: impl Iterator<Item = &'a LockPath>) {
        if !std::mem::replace(&mut self.is_tracking, true) {
            in_use.for_each(|path| self.count(path));
        }
    }

    pub(super) fn add(&mut self, path: &LockPath, fair: bool) -> Result<(), Error> {
        if !self.is_tracking {
            return Ok(());
        }

        let wrong = |found| Err(mixed_fairness(path.clone(), found));
        if let Some(above) = above(path).find(|above| self.unfair.contains(*above)) {
            return wrong(format!("its ancestor \"{above}\" is {}", Kind::Unfair));
        }
        if !fair && self.below.contains_key(path.as_str()) {
            return wrong("there are locks below it".to_owned());
        }
        self.count(path);
        if !fair {
            self.unfair.insert(path.as_str().into());
        }
        Ok(())
    }

    fn count(&mut self, path: &LockPath) {
        for above in above(path) {
            *self.below.entry(above.into()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, path: &LockPath) {
        if !self.is_tracking {
            return;
        }

        self.unfair.remove(path.as_str());
        for above in above(path) {
            if let Some(count) = self.below.get_mut(above) {
                *count -= 1;
                if *count == 0 {
                    self.below.remove(above);
                }
            }
        }
    }
}

/// Returns the ancestors of `path`, excluding the root.
fn above(path: &LockPath) -> impl Iterator<Item = &str> {
    path.as_str().match_indices('/').skip(1).map(|(end, _)| &path.as_str()[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_unfair_lock_conflicts_with_existing_locks() {
        let path = |path| LockPath::new(path).unwrap();
        let there = [path("/a/b/c"), path("/d")];
        let mut tree = Tree::default();
        for each in &there {
            tree.add(each, true).unwrap();
        }
        tree.start_tracking(there.iter());
        for below in ["/a", "/a/b"] {
            let refused = tree.add(&path(below), false);
            assert!(matches!(refused, Err(Error::WrongKind { .. })), "{below}: {refused:?}");
        }
        tree.remove(&there[0]);
        tree.add(&path("/a/b"), false).unwrap();
        assert!(tree.add(&there[0], true).is_err());
        tree.remove(&path("/a/b"));
        tree.add(&there[0], true).unwrap();
        tree.remove(&there[0]);
        tree.remove(&there[1]);
        let Tree { unfair, below, .. } = tree;
        assert!(unfair.is_empty() && below.is_empty(), "{unfair:?} {below:?}");
    }
}
