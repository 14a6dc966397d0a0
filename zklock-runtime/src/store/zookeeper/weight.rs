use std::{
    fmt,
    sync::atomic::{AtomicUsize, Ordering},
};

use crate::error::{Cause, Error};

/// How many bytes the nodes of a session take in the transaction that ends it, those included that were asked for.
///
/// That transaction lists the paths of all ephemeral nodes. A server writes it, however long it is. It reads no more than
/// `jute.maxbuffer` and `jute.maxbuffer.extrasize` together, 2 MiB by default: past that, it does not start any more once the
/// session is over, and an ensemble stops (ZOOKEEPER-4306).
#[derive(Debug, Default)]
pub(super) struct Weight(AtomicUsize);

impl Weight {
    /// Less than half of what servers read by default, since their operators may have lowered it.
    pub(super) const MOST: usize = 1_000_000;

    /// Returns the new weight.
    pub(super) fn add(&self, bytes: usize) -> usize {
        self.0.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    pub(super) fn remove(&self, bytes: usize) {
        let before = self.0.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(before >= bytes, "a node that was never counted");
    }

    #[cfg(test)]
    pub(super) fn is_nothing(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}

/// Why a session is asked for no further lock: another one must be.
#[derive(Debug)]
pub(super) struct Full;

impl Full {
    pub(super) fn error() -> Error {
        Error::Backend { path: None, source: Cause::new(Self) }
    }

    pub(super) fn is(error: &Error) -> bool {
        matches!(error, Error::Backend { source, .. } if source.inner().is::<Self>())
    }
}

impl std::error::Error for Full {}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the session has as many nodes as the servers can take away at once")
    }
}
