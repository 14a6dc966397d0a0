//! The state that all callers of read-write locks, semaphores and TTL locks share.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use tokio::sync::watch;

use super::entries::Entry;
use crate::{background::clock::Tick, boxed::BoxFuture, path::LockPath, sync::Mutex};

/// The state that read-write locks, semaphores and TTL locks keep across sessions.
#[derive(Default)]
pub(crate) struct Recipe {
    pub(crate) listings: Listings,
    /// Counts the running deletes. Each delete keeps one receiver of this channel, and no value is
    /// ever sent.
    pub(crate) deletes: watch::Sender<()>,
    /// Counts the holders and waiters of TTL locks, whose nodes would outlive the session. Each
    /// keeps one receiver of this channel.
    pub(crate) persistent: watch::Sender<()>,
}

impl Recipe {
    pub(crate) fn pending_deletes(&self) -> usize {
        self.deletes.receiver_count()
    }

    pub(crate) fn has_persistent_nodes(&self) -> bool {
        !self.persistent.is_closed()
    }

    /// Waits until all our TTL nodes have been deleted, or left on the server for another process
    /// to resume.
    pub(crate) async fn settled(&self) {
        self.persistent.closed().await;
    }
}

/// The cached listing of each directory that has waiters, by session id and path.
#[derive(Default)]
pub(crate) struct Listings(Mutex<HashMap<(i64, LockPath), Weak<Lister>>>);

impl Listings {
    pub(crate) fn of(&self, session: i64, path: &LockPath) -> Arc<Lister> {
        let mut all = self.0.lock();
        let key = (session, path.clone());
        if let Some(lister) = all.get(&key).and_then(Weak::upgrade) {
            return lister;
        }
        if all.len() == all.capacity() {
            all.retain(|_, lister| lister.strong_count() > 0);
            // Leave room for as many new entries as there are live ones. This keeps the scan above
            // rare, so an insertion takes constant time on average.
            let left = all.len();
            all.reserve(left);
        }
        let lister = Arc::new(Lister { path: path.clone(), last: None.into() });
        all.insert(key, Arc::downgrade(&lister));
        lister
    }
}

/// Caches the latest listing of one directory in one session.
pub(crate) struct Lister {
    pub(crate) path: LockPath,
    pub(crate) last: tokio::sync::Mutex<Option<Arc<Listing>>>,
}

pub(crate) struct Listing {
    pub(crate) entries: Vec<Entry>,
    /// The number of permits that `set_permits` stored, if any.
    pub(crate) permits: Option<u32>,
    pub(crate) asked: Tick,
    /// A watch on the directory's children, shared by all waiters. The first poll registers the
    /// watch. This field becomes `None` once the watch has fired.
    pub(crate) change: tokio::sync::Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Listing {
    /// Waits until the directory's children may differ from this listing. Cancel-safe.
    pub(crate) async fn outdated(&self) {
        let mut change = self.change.lock().await;
        if let Some(change) = &mut *change {
            change.await;
        }
        *change = None;
    }
}
