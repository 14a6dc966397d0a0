//! The path under which a store keeps the notes for deadlock detection.
//!
//! The path is a sibling of the held lock's, such as `/orders/42 {waits}`, so it has the same parent and ACL on ZooKeeper.
//! No lock can have it, because a valid path has no braces. With the suffix, the longest path still fits into the 512
//! bytes of a key.

use super::LockPath;

const SUFFIX: &str = " {waits}";

/// Returns the path of the notes that the holder of `held` leaves.
pub(crate) fn of(held: &LockPath) -> LockPath {
    LockPath(format!("{held}{SUFFIX}").into())
}

/// Returns whether `path` has notes instead of a lock.
pub(crate) fn is_for_notes(path: &str) -> bool {
    path.ends_with(SUFFIX)
}
