use std::sync::Arc;

use super::{
    answer::Setback,
    session::Session,
    weight::{Full, Weight},
};

/// Room for a node that was asked for. To be kept until the session knows of the node, or that there will be none.
pub(super) struct Reserved {
    session: Arc<Session>,
    bytes: usize,
}

impl Reserved {
    /// For a contender in the directory `path`, or a plain node. Fails with [`Full`] if the session must not have another
    /// node of this weight.
    pub(super) fn of(session: &Arc<Session>, path: &str, is_contender: bool) -> Result<Self, Setback> {
        let bytes = session.weight_of(path, is_contender);
        let reserved = Self { session: session.clone(), bytes };
        let fits = session.weight.add(bytes) <= Weight::MOST;
        // If not, it is given back here.
        if fits { Ok(reserved) } else { Err(Full::error().into()) }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.session.weight.remove(self.bytes);
    }
}
