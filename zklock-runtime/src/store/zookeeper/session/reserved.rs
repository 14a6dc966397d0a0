//! Reserves session weight for nodes that are being created.

use std::sync::Arc;

use super::{
    Session,
    weight::{Full, Weight},
};
use crate::store::zookeeper::errors::AttemptError;

/// Reserves session weight for a node that is being created. Keep it until the session has
/// registered the node, or the create has failed.
pub(crate) struct Reserved {
    session: Arc<Session>,
    bytes: usize,
}

impl Reserved {
    /// Reserves weight for a contender in directory `path`, or for a node at `path` itself. Fails
    /// with [`Full`] if the session would exceed its limit.
    pub(crate) fn of(session: &Arc<Session>, path: &str, is_contender: bool) -> Result<Self, AttemptError> {
        let bytes = session.weight_of(path, is_contender);
        let reserved = Self { session: session.clone(), bytes };
        let fits = session.weight.add(bytes) <= Weight::MOST;
        // If the node does not fit, dropping `reserved` returns the weight.
        if fits { Ok(reserved) } else { Err(Full::error().into()) }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.session.weight.remove(self.bytes);
    }
}
