use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use super::{names::Name, write::Created};
use crate::background::clock::Tick;

/// A node that this session created.
#[derive(Debug)]
pub(super) struct Node {
    /// Below the chroot: its own, or that of the directory that it is in.
    path: Arc<str>,
    /// That of a contender, in its directory.
    name: Option<Name>,
    pub(super) czxid: i64,
    /// Which one of those made in that transaction.
    pub(super) place: u16,
    /// Nobody writes to it after it was made.
    pub(super) version: i32,
    /// When we heard of it.
    since: Tick,
    /// Seen to be gone.
    gone: AtomicBool,
    /// Somebody waits for it to be gone, whoever of ours has it when that comes.
    is_watched: AtomicBool,
}

impl Node {
    /// One that is the lock itself.
    pub(super) fn plain(path: Arc<str>, created: Created) -> Arc<Self> {
        Self::new(path, None, created)
    }

    pub(super) fn contender(directory: Arc<str>, name: Name, created: Created) -> Arc<Self> {
        Self::new(directory, Some(name), created)
    }

    fn new(path: Arc<str>, name: Option<Name>, created: Created) -> Arc<Self> {
        Arc::new(Self {
            path,
            name,
            czxid: created.czxid,
            place: created.place,
            version: created.version,
            since: Tick::now(),
            gone: AtomicBool::new(false),
            is_watched: AtomicBool::new(false),
        })
    }

    /// Its address, which nobody else has for as long as the table keeps it.
    pub(super) fn key(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Below the chroot.
    pub(super) fn path(&self) -> Arc<str> {
        match self.name {
            Some(name) => name.path_in(&self.path).into(),
            None => self.path.clone(),
        }
    }

    /// Its own path, or that of its directory if it is a contender.
    pub(super) fn lock_path(&self) -> &str {
        &self.path
    }

    /// Its name as a contender.
    pub(super) fn name(&self) -> Option<Name> {
        self.name
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.name.is_some() && self.name == Name::read(name)
    }

    pub(super) fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::Relaxed)
    }

    pub(super) fn set_watched(&self, is_watched: bool) {
        self.is_watched.store(is_watched, Ordering::Relaxed);
    }

    /// For how long we have known it.
    pub(super) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    pub(super) fn is_seen_gone(&self) {
        self.gone.store(true, Ordering::Release);
    }

    pub(super) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }
}
