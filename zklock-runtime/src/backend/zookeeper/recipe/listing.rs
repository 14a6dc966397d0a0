//! Lists a directory once for all contenders of a session that ask at the same time.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use zookeeper_client as zk;

use super::{
    line::{self, Entry},
    permits, refusal,
};
use crate::{
    backend::{
        BoxFuture,
        zookeeper::{answer::Setback, session::Session},
    },
    clock::Tick,
    path::LockPath,
};

/// The directories in which somebody waits, by session and path.
#[derive(Default)]
pub(super) struct Listings(Mutex<HashMap<(i64, LockPath), Weak<Lister>>>);

impl Listings {
    pub(super) fn of(&self, session: &Arc<Session>, path: &LockPath) -> Arc<Lister> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (session.id(), path.clone());
        if let Some(lister) = all.get(&key).and_then(Weak::upgrade) {
            return lister;
        }
        if all.len() == all.capacity() {
            all.retain(|_, lister| lister.strong_count() > 0);
            // So that the next sweep is as many insertions away as this one was long.
            let left = all.len();
            all.reserve(left);
        }
        let lister = Arc::new(Lister { session: session.clone(), path: path.clone(), last: None.into() });
        all.insert(key, Arc::downgrade(&lister));
        lister
    }
}

pub(super) struct Lister {
    session: Arc<Session>,
    path: LockPath,
    last: tokio::sync::Mutex<Option<Arc<Listing>>>,
}

impl Lister {
    /// A listing that was requested after this call. Cancel-safe.
    pub(super) async fn list(&self) -> Result<Arc<Listing>, Setback> {
        let Self { session, path, last } = self;
        let since = Tick::now();
        let mut last = last.lock().await;
        if let Some(listing) = last.as_ref().filter(|listing| listing.asked > since) {
            return Ok(listing.clone());
        }
        let asked = Tick::now();
        let listed = session.ask(|client| async move { client.get_children(path.as_str()).await });
        let (children, pzxid) = match listed.await? {
            Ok((children, stat)) => (children, stat.pzxid),
            Err(zk::Error::NoNode) => (Vec::new(), 0),
            Err(error) => return Err(refusal(session, path, "READ", error)),
        };
        let permits = permits::stored(session, path, &children).await?;
        let change: BoxFuture<()> = Box::pin(children_change(session.clone(), path.clone(), pzxid));
        let listing = Listing { line: line::read(&children), permits, asked, change: Some(change).into() };
        Ok(last.insert(Arc::new(listing)).clone())
    }
}

pub(super) struct Listing {
    pub(super) line: Vec<Entry>,
    /// The number that `set_permits` has stored.
    pub(super) permits: Option<u32>,
    asked: Tick,
    /// One watch for all who wait. It is set when first polled; `None` once it has fired.
    change: tokio::sync::Mutex<Option<BoxFuture<()>>>,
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

async fn children_change(session: Arc<Session>, path: LockPath, pzxid: i64) {
    /// How often the directory is listed while the session has no room for a watch.
    const POLL: Duration = Duration::from_millis(500);

    let path = path.as_str();
    let Some(_room) = session.room.others.try_take(session.length_from_root(path)) else {
        return tokio::time::sleep(POLL).await;
    };
    // The next listing reports errors.
    if let Ok(Ok((_, stat, watcher))) =
        session.ask(|client| async move { client.get_and_watch_children(path).await }).await
        && stat.pzxid == pzxid
    {
        watcher.changed().await;
    }
}
