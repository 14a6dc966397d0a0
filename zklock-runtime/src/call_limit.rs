//! Counts the open calls of one `Locks`, for the builder's option `max_calls`.
//!
//! A call is admitted if each of its paths has fewer open calls than there are free permits. One crowded path
//! can therefore take half of the permits, and `k` such paths together `k / (k + 1)`. With a limit on the total
//! alone, the waiters for one path would take all permits.
//!
//! One exclusive call on each path needs only a free permit. Readers do not wait for each other, so they could
//! otherwise keep the path's share forever, and no writer would reach the queue.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    thread::{self, ThreadId},
};

use crate::{
    error::{Error, ErrorFacts},
    kind::Kind,
    path::{LockPath, list::Paths},
    sync::Mutex,
};

/// zklock does not learn when a holder's transaction ends. Beyond this many entries, it forgets the oldest holders
/// of paths without an open call.
const MOST_HOLDERS: usize = 1000;

#[derive(Debug)]
pub(crate) struct CallLimit {
    pub(crate) max_calls: usize,
    open: Mutex<OpenCalls>,
}

#[derive(Debug, Default)]
struct OpenCalls {
    total: usize,
    /// The number of open calls on each path that has any.
    paths: HashMap<LockPath, PathCalls>,
    /// The paths that were last locked for transactions of the application, oldest first. Such a transaction may
    /// lock its path again, and could never commit if its own waiters caused a refusal.
    holders: VecDeque<(TaskOrThread, LockPath)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PathCalls {
    total: usize,
    exclusive: usize,
}

impl PathCalls {
    fn has_room(self, kind: Kind, free_permits: usize) -> bool {
        let is_only_writer = !kind.is_shared() && self.exclusive == 0;
        if is_only_writer { free_permits > 0 } else { self.total < free_permits }
    }
}

impl CallLimit {
    pub(crate) fn new(max_calls: usize) -> Arc<Self> {
        Arc::new(Self { max_calls, open: Mutex::default() })
    }

    /// Admits a call on `paths`, or returns `Error::Overloaded`. `joins` says whether the call was given an open
    /// transaction.
    pub(crate) fn admit(
        self: &Arc<Self>,
        paths: &Paths,
        kind: Kind,
        joins: bool,
    ) -> Result<CallPermit, Error> {
        let mut open = self.open.lock();
        let free = self.max_calls.saturating_sub(open.total);
        let crowded = paths
            .iter()
            // Transactions without a lock share a stand-in for their path, but do not wait for each other.
            .find(|path| {
                let calls = open.paths.get(*path).filter(|_| !path.is_none());
                !calls.copied().unwrap_or_default().has_room(kind, free)
            });
        if let Some(path) = crowded
            && !(joins && open.take_holder(paths))
        {
            return Err(Error::Overloaded {
                path: path.clone(),
                max_calls: self.max_calls,
                outcome: ErrorFacts::PLAIN,
            });
        }

        open.total += 1;
        for path in paths.iter() {
            let calls = open.paths.entry(path.clone()).or_default();
            calls.total += 1;
            calls.exclusive += usize::from(!kind.is_shared());
        }
        Ok(CallPermit { limit: self.clone(), paths: paths.clone(), is_exclusive: !kind.is_shared() })
    }
}

impl OpenCalls {
    /// Returns whether the caller was the last to lock one of `paths`. This removes those entries, because one task
    /// can poll many unrelated calls.
    fn take_holder(&mut self, paths: &Paths) -> bool {
        let caller = TaskOrThread::current();
        let before = self.holders.len();
        self.holders.retain(|(holder, path)| *holder != caller || !paths.contains(path));
        self.holders.len() < before
    }
}

/// Counts one call as open until this value is dropped.
#[derive(Debug)]
pub(crate) struct CallPermit {
    limit: Arc<CallLimit>,
    paths: Paths,
    is_exclusive: bool,
}

impl CallPermit {
    /// Records that the caller's own transaction has got the paths, and will keep them after this call.
    pub(crate) fn record_holder(&self) {
        let OpenCalls { holders, paths, .. } = &mut *self.limit.open.lock();
        holders.retain(|(_, path)| !self.paths.contains(path));
        holders.extend(self.paths.iter().map(|path| (TaskOrThread::current(), path.clone())));

        let mut excess = holders.len().saturating_sub(MOST_HOLDERS);
        holders.retain(|(_, path)| {
            let is_forgotten = excess > 0 && !paths.contains_key(path);
            excess -= usize::from(is_forgotten);
            !is_forgotten
        });
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut open = self.limit.open.lock();
        open.total -= 1;
        for path in self.paths.iter() {
            match open.paths.get_mut(path) {
                Some(calls) if calls.total > 1 => {
                    calls.total -= 1;
                    calls.exclusive -= usize::from(self.is_exclusive);
                }
                _ => drop(open.paths.remove(path)),
            }
        }
    }
}

/// Stands for the caller's transaction, which zklock cannot identify without a request to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskOrThread {
    Task(tokio::task::Id),
    Thread(ThreadId),
}

impl TaskOrThread {
    fn current() -> Self {
        tokio::task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_forgotten_with_its_last_call() {
        let limit = CallLimit::new(10);
        let admit = |paths: [&str; 2]| {
            limit.admit(&Paths::new(paths.map(LockPath::new)).unwrap(), Kind::Fair, false).unwrap()
        };
        let first = admit(["/a", "/b"]);
        drop(admit(["/b", "/c"]));
        assert_eq!(limit.open.lock().paths.len(), 2);

        drop(first);
        assert!(limit.open.lock().paths.is_empty());
    }

    #[cfg(feature = "sqlx")]
    #[test]
    fn the_holder_of_a_crowded_path_outlasts_other_holders() {
        let limit = CallLimit::new(2);
        let join =
            |id: usize| limit.admit(&LockPath::new(&format!("/{id}")).unwrap().into(), Kind::Fair, true);
        join(0).unwrap().record_holder();
        let _waiter = join(0).unwrap();

        for id in 1..=2 * MOST_HOLDERS {
            join(id).unwrap().record_holder();
        }
        assert_eq!(limit.open.lock().holders.len(), MOST_HOLDERS);
        assert!(join(0).is_ok());
        assert!(join(0).is_err());
    }
}
