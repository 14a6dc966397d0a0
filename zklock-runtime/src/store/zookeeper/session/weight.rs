//! Limits the total size of a session's ephemeral nodes.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::Session;
use crate::error::Error;

/// The number of bytes that a session's nodes, including those being created, take in the
/// transaction that closes it.
///
/// That transaction lists the paths of all ephemeral nodes. A server writes it at any size,
/// but reads at most `jute.maxbuffer` plus `jute.maxbuffer.extrasize`, which is 2 MiB by default.
/// After a larger one, the server cannot restart and an ensemble stops (ZOOKEEPER-4306).
///
/// In ZooKeeper 3.8.0 and 3.9.3, `PrepRequestProcessor` puts all paths into one `CloseSessionTxn`.
/// The limit is in `BinaryInputArchive.checkLength`. `store/zookeeper/tests/weight.rs` restarts a
/// server after thousands of locks.
#[derive(Debug, Default)]
pub(crate) struct Weight(AtomicUsize);

impl Weight {
    /// The limit per session. It is less than half of the servers' default limit, which operators
    /// may have lowered.
    pub(crate) const MOST: usize = 1_000_000;

    /// Adds `bytes` and returns the new total.
    pub(crate) fn add(&self, bytes: usize) -> usize {
        self.0.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    pub(crate) fn remove(&self, bytes: usize) {
        let before = self.0.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(before >= bytes, "a node that was never counted");
    }
}

/// Counts a node that is being created toward the size limit for the session's ephemeral nodes.
/// Keep this guard until the session has registered the node, or the create has failed.
pub(crate) struct Reserved {
    session: Arc<Session>,
    bytes: usize,
}

impl Reserved {
    /// Reserves space for one node within the session's size limit. If `is_contender` is set, the
    /// node is a queue node in the directory `path`, and otherwise it is `path` itself. Fails with
    /// [`Full`] if the limit would be exceeded.
    pub(crate) fn of(session: &Arc<Session>, path: &str, is_contender: bool) -> Result<Self, Error> {
        let bytes = session.weight_of(path, is_contender);
        let reserved = Self { session: session.clone(), bytes };
        let fits = session.weight.add(bytes) <= Weight::MOST;
        // If the limit is exceeded, `reserved` is dropped here, which subtracts the bytes again.
        if fits { Ok(reserved) } else { Err(Error::backend(None, Full)) }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.session.weight.remove(self.bytes);
    }
}

/// The internal error for a session that has reached the size limit for its ephemeral nodes. The
/// acquire is retried on another session.
#[derive(Debug)]
pub(crate) struct Full;

impl Full {
    pub(crate) fn is(error: &Error) -> bool {
        matches!(error, Error::Backend { source, .. } if source.inner().is::<Self>())
    }
}

impl std::error::Error for Full {}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the session has reached the size limit for its ephemeral nodes; hold fewer locks at a \
            time, or use shorter paths",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Weight {
        pub(crate) fn is_nothing(&self) -> bool {
            self.0.load(Ordering::Relaxed) == 0
        }
    }
}
