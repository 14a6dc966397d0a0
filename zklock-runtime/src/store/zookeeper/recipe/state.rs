//! What the contenders of the recipe share.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use tokio::sync::watch;

use super::line::Entry;
use crate::{background::clock::Tick, path::LockPath, store::BoxFuture};

/// What the recipe keeps across sessions.
#[derive(Default)]
pub(in super::super) struct Recipe {
    pub(super) listings: Listings,
    /// Has a receiver for each contender whose nodes are being deleted.
    pub(super) deletes: watch::Sender<()>,
    /// Has a receiver for each contender whose nodes would outlive the session.
    pub(super) persistent: watch::Sender<()>,
}

impl Recipe {
    pub(in super::super) fn pending_deletes(&self) -> usize {
        self.deletes.receiver_count()
    }

    pub(in super::super) fn has_persistent_nodes(&self) -> bool {
        !self.persistent.is_closed()
    }

    /// Resolves when all nodes with a TTL are deleted or detached.
    pub(in super::super) async fn settled(&self) {
        self.persistent.closed().await;
    }
}

/// The directories in which somebody waits, by session and path.
#[derive(Default)]
pub(super) struct Listings(Mutex<HashMap<(i64, LockPath), Weak<Lister>>>);

impl Listings {
    pub(super) fn of(&self, session: i64, path: &LockPath) -> Arc<Lister> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (session, path.clone());
        if let Some(lister) = all.get(&key).and_then(Weak::upgrade) {
            return lister;
        }
        if all.len() == all.capacity() {
            all.retain(|_, lister| lister.strong_count() > 0);
            // So that the next sweep is as many insertions away as this one was long.
            let left = all.len();
            all.reserve(left);
        }
        let lister = Arc::new(Lister { path: path.clone(), last: None.into() });
        all.insert(key, Arc::downgrade(&lister));
        lister
    }
}

/// The last listing of one directory, in one session.
pub(super) struct Lister {
    pub(super) path: LockPath,
    pub(super) last: tokio::sync::Mutex<Option<Arc<Listing>>>,
}

pub(super) struct Listing {
    pub(super) line: Vec<Entry>,
    /// The number that `set_permits` has stored.
    pub(super) permits: Option<u32>,
    pub(super) asked: Tick,
    /// One watch for all who wait. It is set when first polled; `None` once it has fired.
    pub(super) change: tokio::sync::Mutex<Option<BoxFuture<()>>>,
}

impl Listing {
    /// Resolves when the directory may have other children than these. Cancel-safe.
    pub(super) async fn outdated(&self) {
        let mut change = self.change.lock().await;
        if let Some(change) = &mut *change {
            change.await;
        }
        *change = None;
    }
}
