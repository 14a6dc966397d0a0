//! Caches what a session knows about the directories of fair locks.

use std::{collections::HashMap, sync::Arc};

use super::queue::FairQueue;
use crate::{store::zookeeper::call::claim::Claimant, sync::Mutex};

/// A session's cache of the directories of fair locks. With it, a typical acquire takes one round
/// trip. It also lets the session delete a directory that it created, together with the last node
/// in it.
///
/// Other clients also create and delete directories, so any entry may be stale. The cache only
/// chooses which request to try first.
#[derive(Default)]
pub(crate) struct Directories(Mutex<Known>);

#[derive(Default)]
struct Known {
    all: HashMap<Arc<str>, Directory>,
    /// Unused directories are evicted when the map reaches this size and `Directories::MOST`. The
    /// limit grows with the number of directories in use. Otherwise, with many locks held, every
    /// acquire would scan the whole map in vain.
    most: usize,
}

#[derive(Default)]
struct Directory {
    exists: bool,
    /// This session created the directory and may delete it. The flag is cleared if the directory
    /// outlives our last node, because other clients may then rely on it. For example, the Python
    /// client kazoo remembers that a directory exists.
    is_ours: bool,
    /// Set if we create nodes in the directory but must not write its data.
    unwritten: Option<Unwritten>,
    use_of_it: Use,
    /// The number of this session's queue nodes in the directory, including those still being
    /// created.
    contenders: u32,
    /// The in-memory queue of this session's callers for this lock. It also records the zxid that
    /// created the directory.
    queue: Option<Arc<FairQueue<Claimant>>>,
}

/// The reason why we do not write a directory's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unwritten {
    /// We lack the WRITE permission.
    Refused,
    /// The directory already had data, which our write would erase.
    HasData,
}

/// Tracks whether this session uses a directory repeatedly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Use {
    #[default]
    First,
    /// We deleted the directory.
    Left,
    /// We deleted the directory and then needed it again. From now on we leave it to the server,
    /// which removes empty containers.
    Again,
}

/// How to create a caller's node in the directory of a fair lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// Create the directory and the node together.
    Found,
    /// Create the node in an existing directory.
    Join,
    /// Create the node without writing to the directory. The reply then has no child count, so we
    /// must list the directory to see who else is in the queue.
    Bare,
}

/// A guard that counts one caller of this session as a user of a lock directory. The directory's
/// cache entry is not evicted while the guard exists.
pub(crate) struct Presence {
    directories: Arc<Directories>,
    pub(crate) path: Arc<str>,
}

impl Directories {
    /// The number of unused directories that the cache keeps.
    const MOST: usize = 4096;

    pub(crate) fn enter(self: &Arc<Self>, path: &Arc<str>) -> Presence {
        let mut known = self.0.lock();
        if known.all.len() >= known.most.max(Self::MOST) {
            known.all.retain(|_, directory| directory.contenders > 0);
            known.most = 2 * known.all.len();
        }

        let directory = known.all.entry(path.clone()).or_default();
        directory.contenders += 1;
        if directory.use_of_it == Use::Left {
            directory.use_of_it = Use::Again;
        }
        Presence { directories: self.clone(), path: path.clone() }
    }

    /// Records that other clients use the directory, so it exists and we must not delete it.
    pub(crate) fn mark_shared(&self, path: &str) {
        if let Some(directory) = self.0.lock().all.get_mut(path) {
            directory.exists = true;
            directory.is_ours = false;
        }
    }
}

impl Directory {
    /// Returns the cache entry as it should be after the directory was deleted.
    fn forgotten(&self) -> Self {
        Self { contenders: self.contenders, use_of_it: self.use_of_it, ..Self::default() }
    }

    /// Returns the in-memory queue for the directory that was created at zxid `czxid`. Returns
    /// `None` if we already know a newer directory at the same path, which happens when a reply
    /// arrives late.
    fn queue(&mut self, czxid: i64) -> Option<&Arc<FairQueue<Claimant>>> {
        let last = self.queue.as_ref().and_then(|queue| queue.made_in);
        if last > Some(czxid) {
            return None;
        }
        if last != Some(czxid) {
            self.is_ours = false;
            self.queue = Some(Arc::new(FairQueue::of(Some(czxid))));
        }
        self.queue.as_ref()
    }
}

impl Presence {
    fn with<T>(&self, look: impl FnOnce(&mut Directory) -> T) -> T {
        look(self.directories.0.lock().all.entry(self.path.clone()).or_default())
    }

    /// Chooses how to create a new queue node in this directory, based on what the cache knows.
    pub(crate) fn way(&self) -> Way {
        self.with(|directory| match (directory.unwritten, directory.exists) {
            (Some(_), _) => Way::Bare,
            (None, true) => Way::Join,
            (None, false) => Way::Found,
        })
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.with(|directory| directory.unwritten == Some(Unwritten::Refused))
    }

    pub(crate) fn mark_present(&self) {
        self.with(|directory| directory.exists = true);
    }

    pub(crate) fn mark_missing(&self) {
        self.with(|directory| *directory = directory.forgotten());
    }

    pub(crate) fn mark_created(&self, czxid: i64) {
        self.with(|directory| {
            directory.exists = true;
            directory.is_ours |= directory.queue(czxid).is_some();
        });
    }

    /// Returns the in-memory queue of this session's callers that wait for the lock.
    ///
    /// A lock's directory can be deleted and recreated, which restarts its sequence numbers. Each
    /// version of the directory therefore has its own queue, identified by its creation zxid
    /// `czxid`.
    pub(crate) fn queue(&self, czxid: i64) -> Arc<FairQueue<Claimant>> {
        let queue = self.with(|directory| directory.queue(czxid).cloned());
        queue.unwrap_or_else(|| Arc::new(FairQueue::of(Some(czxid))))
    }

    pub(crate) fn mark_read_only(&self) {
        self.with(|directory| directory.unwritten = Some(Unwritten::Refused));
    }

    pub(crate) fn mark_has_data(&self) {
        self.with(|directory| directory.unwritten = Some(Unwritten::HasData));
    }

    /// Decides whether to delete the lock's directory together with this caller's node. `czxid` is
    /// the zxid that created the directory.
    ///
    /// Returns `true` if this session created the directory, has no other node in it, and is using
    /// it for the first time. The cache then forgets the directory, so that the next acquire
    /// creates it again.
    pub(crate) fn leave_last(&self, czxid: i64) -> bool {
        self.with(|directory| {
            let last = directory.contenders == 1
                && directory.is_ours
                && directory.queue.as_ref().and_then(|queue| queue.made_in) == Some(czxid)
                && directory.use_of_it == Use::First;
            if last {
                *directory = Directory { use_of_it: Use::Left, ..directory.forgotten() };
            }
            last
        })
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let all = &mut self.directories.0.lock().all;
        if let Some(directory) = all.get_mut(&self.path) {
            directory.contenders = directory.contenders.saturating_sub(1);
            if directory.contenders == 0 {
                // Our last node in the directory is gone, so we would not notice if other clients
                // started to use it. Give up the right to delete it.
                directory.is_ours = false;
                if !directory.exists && directory.use_of_it == Use::First {
                    all.remove(&self.path);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Presence {
        fn exists(&self) -> bool {
            self.with(|directory| directory.exists)
        }
    }

    #[test]
    fn only_the_last_contender_deletes_a_directory_that_this_session_created() {
        let directories = Arc::new(Directories::default());
        let first = directories.enter(&"/a".into());
        assert!(!first.exists());
        first.mark_created(5);
        let second = directories.enter(&"/a".into());
        assert!(second.exists());
        assert!(!first.leave_last(5));
        drop(first);
        assert!(second.leave_last(5));
        drop(second);
        assert!(!directories.enter(&"/a".into()).exists());
    }

    #[test]
    fn a_frequently_used_directory_is_left_to_the_servers_sweep() {
        let directories = Arc::new(Directories::default());
        for (czxid, is_once) in [(5, true), (6, false), (7, false)] {
            let presence = directories.enter(&"/a".into());
            presence.mark_created(czxid);
            assert_eq!(presence.leave_last(czxid), is_once);
            // Simulate the server removing the empty container.
            presence.mark_missing();
        }
        let other = directories.enter(&"/b".into());
        other.mark_created(8);
        assert!(other.leave_last(8));
    }

    #[test]
    fn a_directory_that_others_created_or_use_is_kept() {
        let directories = Arc::new(Directories::default());
        let found = directories.enter(&"/a".into());
        found.mark_present();
        assert!(!found.leave_last(5));
        let other_incarnation = directories.enter(&"/b".into());
        other_incarnation.mark_created(5);
        assert!(!other_incarnation.leave_last(6));
        let shared = directories.enter(&"/c".into());
        shared.mark_created(5);
        directories.mark_shared("/c");
        assert!(!shared.leave_last(5));
        // A directory that we created but left in place is no longer ours, because other clients
        // may have used it since.
        let later = directories.enter(&"/b".into());
        assert!(later.exists());
        assert!(!later.leave_last(5));
    }

    #[test]
    fn a_late_reply_does_not_revive_the_queue_of_an_old_directory() {
        let directories = Arc::new(Directories::default());
        let presence = directories.enter(&"/a".into());
        let old = presence.queue(5);
        assert!(Arc::ptr_eq(&old, &directories.enter(&"/a".into()).queue(5)));
        let new = presence.queue(7);
        assert!(!Arc::ptr_eq(&old, &new));
        let late = presence.queue(5);
        assert!(!Arc::ptr_eq(&late, &old) && !Arc::ptr_eq(&late, &new));
        assert!(Arc::ptr_eq(&new, &presence.queue(7)));
    }

    #[test]
    fn the_number_of_cached_directories_is_bounded() {
        let directories = Arc::new(Directories::default());
        let kept = directories.enter(&"/kept".into());
        for i in 0..3 * Directories::MOST {
            directories.enter(&format!("/{i}").into()).mark_present();
        }
        assert!(directories.0.lock().all.len() <= Directories::MOST);
        assert!(directories.0.lock().all.contains_key(&kept.path));
    }

    #[test]
    fn many_held_locks_do_not_cause_a_scan_for_each_new_one() {
        let directories = Arc::new(Directories::default());
        let mut held = Vec::new();
        let mut times = 0;
        for i in 0..4 * Directories::MOST {
            let most = directories.0.lock().most;
            held.push(directories.enter(&format!("/{i}").into()));
            times += usize::from(directories.0.lock().most != most);
        }
        assert!((1..=3).contains(&times), "{times} times");
        assert_eq!(directories.0.lock().all.len(), held.len());
    }
}
