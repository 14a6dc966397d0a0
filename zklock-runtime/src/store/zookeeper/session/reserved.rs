//! Counts nodes that are still being created toward the size limit for a session's ephemeral nodes.

use std::sync::Arc;

use super::{
    Session,
    weight::{Full, Weight},
};
use crate::store::zookeeper::errors::AttemptError;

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
    pub(crate) fn of(session: &Arc<Session>, path: &str, is_contender: bool) -> Result<Self, AttemptError> {
        let bytes = session.weight_of(path, is_contender);
        let reserved = Self { session: session.clone(), bytes };
        let fits = session.weight.add(bytes) <= Weight::MOST;
        // If the limit is exceeded, `reserved` is dropped here, which subtracts the bytes again.
        if fits { Ok(reserved) } else { Err(Full::error().into()) }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.session.weight.remove(self.bytes);
    }
}
