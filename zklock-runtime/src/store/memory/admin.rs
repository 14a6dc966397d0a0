//! Lists and breaks in-memory locks.

use std::{future::ready, sync::Arc};

use tokio::sync::mpsc::UnboundedSender;

use super::{Shared, queue::Queue};
use crate::{
    error::LostReason,
    hold::reaper::Reaper,
    path::LockPath,
    store::admin::{AdminReply, AdminStore, EntryKind, JobPage, LockEntry, LockPage, LockStatus, PathRange},
};

pub(super) struct MemoryAdmin {
    pub(super) shared: Arc<Shared>,
    /// The reaper, which has a list of all granted locks. The store keeps only the id of each
    /// holder, so breaking a lock looks up the `Hold` there.
    pub(super) reaper: Arc<Reaper>,
}

impl AdminStore for MemoryAdmin {
    fn describe(&self) -> String {
        "memory".to_owned()
    }

    fn list<'a>(&'a self, range: PathRange<'a>) -> AdminReply<'a, LockPage> {
        let state = self.shared.state.lock();
        let mut queues: Vec<_> =
            state.queues.iter().filter(|(path, _)| range.contains(path.as_str())).collect();
        // Keep one path more than the page holds, because the next page starts there.
        if queues.len() > range.limit {
            queues.select_nth_unstable_by_key(range.limit, |(path, _)| *path);
            queues.truncate(range.limit + 1);
        }
        queues.sort_unstable_by_key(|(path, _)| *path);
        let locks = queues.into_iter().map(|(path, queue)| self.status(path, queue)).collect();
        Box::pin(ready(Ok(LockPage::new(locks, None, range.limit))))
    }

    fn show<'a>(&'a self, path: &'a LockPath) -> AdminReply<'a, LockStatus> {
        let status = self.shared.state.lock().queues.get(path).map(|queue| self.status(path, queue));
        Box::pin(ready(Ok(status.unwrap_or_else(|| LockStatus::new(path.as_str(), Vec::new(), 0)))))
    }

    fn job<'a>(&'a self, path: &'a LockPath) -> AdminReply<'a, Option<i64>> {
        Box::pin(ready(Ok(self.shared.state.lock().jobs.stored(path))))
    }

    fn jobs<'a>(&'a self, prefix: &'a str, pages: UnboundedSender<JobPage>) -> AdminReply<'a, ()> {
        let records = self.shared.state.lock().jobs.list(prefix);
        let _ = pages.send(JobPage { records, ..JobPage::default() });
        Box::pin(ready(Ok(())))
    }

    fn break_lock<'a>(&'a self, holder: &'a LockEntry) -> AdminReply<'a, bool> {
        Box::pin(async move {
            let path = LockPath::new(holder.path())?;
            let id = holder.number.cast_unsigned();
            let holds = |queue: &Queue| queue.holders().any(|each| each.id == id);
            if !self.shared.state.lock().queues.get(&path).is_some_and(holds) {
                return Ok(false);
            }
            // Mark the lock as lost for its current holder before granting it to the next waiter,
            // so that the two never hold it at the same time.
            if let Some(hold) = self.reaper.holds().into_iter().find(|hold| hold.id() == id) {
                hold.end(LostReason::NodeGone);
            }
            self.shared.change(self.shared.state.lock(), &path, |queue| queue.release(id));
            Ok(true)
        })
    }
}

impl MemoryAdmin {
    fn status(&self, path: &LockPath, queue: &Queue) -> LockStatus {
        let entry = |label: &str, id: u64, kind, function: &str, since| LockEntry {
            identity: Some(self.shared.identity.as_ref().to_owned()),
            function: Some(function.to_owned()),
            since: Some(self.shared.clock.on_the_wall(since)),
            ..LockEntry::new(format!("{label}:{id}"), EntryKind::of(kind), id.cast_signed(), String::new())
        };
        let holders =
            queue.holders().map(|each| entry("hold", each.id, queue.held_kind(), each.function, each.since));
        let mut entries: Vec<_> = holders.collect();
        let holding = entries.len();
        for waiter in queue.waiters.iter().filter(|waiter| !waiter.turn.is_closed()) {
            let options = waiter.request.options;
            entries.push(entry("waiter", waiter.id, options.kind, options.function, waiter.since));
        }
        LockStatus::new(path.as_str(), entries, holding)
    }
}
