//! Counts the open calls of one `Locks`, for the builder's option `max_calls`.
//!
//! A call is admitted if each of its paths has fewer open calls than there are free permits. One crowded path
//! can therefore take half of the permits, and `k` such paths together `k / (k + 1)`. With a limit on the total
//! alone, the waiters for one path would take all permits.

use std::{
    collections::HashMap,
    sync::Arc,
    thread::{self, ThreadId},
};

use crate::{
    error::Error,
    path::{LockPath, list::Paths},
    sync::Mutex,
};

#[derive(Debug)]
pub(crate) struct CallLimit {
    max_calls: usize,
    open: Mutex<OpenCalls>,
}

#[derive(Debug, Default)]
struct OpenCalls {
    total: usize,
    /// Has an entry only for paths with an open call.
    paths: HashMap<LockPath, PathCalls>,
}

#[derive(Debug, Default)]
struct PathCalls {
    count: usize,
    /// The last caller that has locked the path for a transaction of the application. That transaction may lock
    /// the path again, and could never commit if its own waiters caused a refusal.
    holder: Option<Caller>,
}

impl CallLimit {
    pub(crate) fn new(max_calls: usize) -> Arc<Self> {
        Arc::new(Self { max_calls, open: Mutex::default() })
    }

    /// Admits a call on `paths`, or returns `Error::Overloaded`.
    pub(crate) fn admit(self: &Arc<Self>, paths: &Paths) -> Result<CallPermit, Error> {
        let mut open = self.open.lock();
        let free = self.max_calls - open.total;
        let is_crowded = |path: &&LockPath| {
            open.paths.get(*path).is_some_and(|calls| calls.count >= free && !calls.is_held_by_caller())
        };
        let refused = if free == 0 { Some(paths.first()) } else { paths.iter().find(is_crowded) };
        if let Some(path) = refused {
            return Err(Error::Overloaded { path: path.clone(), max_calls: self.max_calls });
        }

        open.total += 1;
        for path in paths.iter() {
            let calls = open.paths.entry(path.clone()).or_default();
            calls.count += 1;
            // The exception applies once, because one task can poll many unrelated calls.
            if calls.is_held_by_caller() {
                calls.holder = None;
            }
        }
        Ok(CallPermit { limit: self.clone(), paths: paths.clone() })
    }
}

impl PathCalls {
    fn is_held_by_caller(&self) -> bool {
        self.holder.is_some_and(|holder| holder == Caller::current())
    }
}

/// Counts one call as open until this value is dropped.
#[derive(Debug)]
pub(crate) struct CallPermit {
    limit: Arc<CallLimit>,
    paths: Paths,
}

impl CallPermit {
    /// Records that the caller's own transaction has got the paths, and will keep them after this call.
    #[cfg(feature = "sqlx")]
    pub(crate) fn record_holder(&self) {
        let mut open = self.limit.open.lock();
        for path in self.paths.iter() {
            if let Some(calls) = open.paths.get_mut(path) {
                calls.holder = Some(Caller::current());
            }
        }
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut open = self.limit.open.lock();
        open.total -= 1;
        for path in self.paths.iter() {
            match open.paths.get_mut(path) {
                Some(calls) if calls.count > 1 => calls.count -= 1,
                _ => drop(open.paths.remove(path)),
            }
        }
    }
}

/// Stands for the caller's transaction, which zklock cannot identify without a request to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Task(tokio::task::Id),
    Thread(ThreadId),
}

impl Caller {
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
        let admit = |paths: [&str; 2]| limit.admit(&Paths::new(paths.map(LockPath::new)).unwrap()).unwrap();
        let first = admit(["/a", "/b"]);
        drop(admit(["/b", "/c"]));
        assert_eq!(limit.open.lock().paths.len(), 2);

        drop(first);
        assert!(limit.open.lock().paths.is_empty());
    }
}
