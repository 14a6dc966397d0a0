//! Stores the work that a body registers with `after_commit` in the frame of its call, where nested calls
//! can find it. `transactional::after_commit` fills these lists, and `transactional::finish` starts the work.

use std::sync::Arc;

use super::{Frame, current};
use crate::{observe::SharedSpan, sync::Mutex, transaction::BoxFuture};

/// The work that depends on the writes of one call.
pub(crate) struct WorkList {
    /// The id of the call's connection, or `None` for a list that only makes `after_commit` fail (see
    /// `after_commit::refuse`).
    pub(crate) connection: Option<usize>,
    /// The list of the call that this call has joined.
    pub(crate) outer: Option<Arc<WorkList>>,
    pub(crate) state: Mutex<WorkState>,
}

#[derive(Default)]
pub(crate) struct WorkState {
    pub(crate) work: Vec<Work>,
    /// sqlx's transaction depth in the body. At a greater depth, the body has set its own savepoint,
    /// whose rollback zklock would not notice.
    pub(crate) depth: usize,
    /// Whether the body last got its connection from a SeaORM savepoint, which `depth` does not count.
    pub(crate) is_in_orm_savepoint: bool,
    /// Whether a joined call with work was interrupted while it released its savepoint. Its writes
    /// may or may not be part of the transaction, so this call must not commit.
    pub(crate) is_uncertain: bool,
}

/// One future that a body has registered.
pub(crate) struct Work {
    /// This future returns a message if the work fails.
    pub(crate) future: BoxFuture<'static, Option<String>>,
    /// The span in which the body has registered the work.
    pub(crate) span: SharedSpan,
    /// Whether other `after_commit` work has made the call that registered this work.
    pub(crate) is_chained: bool,
}

impl WorkList {
    /// Returns the list of the innermost call that runs on `connection` or refuses all work.
    pub(crate) fn find(connection: usize) -> Option<Arc<Self>> {
        let frame = current()?;
        frame
            .chain()
            .filter_map(Frame::work_list)
            .find(|list| list.connection.is_none_or(|own| own == connection))
            .cloned()
    }

    /// Returns whether a write at `depth` commits exactly if the call of this list does.
    pub(crate) fn accepts(&self, depth: usize) -> bool {
        let state = self.state.lock();
        self.connection.is_some() && state.depth == depth && !state.is_in_orm_savepoint
    }
}

impl Frame {
    pub(crate) fn set_work_list(&self, list: Arc<WorkList>) {
        if let Some(body) = self.as_body() {
            body.work_list.get_or_init(|| list);
        }
    }

    pub(crate) fn work_list(&self) -> Option<&Arc<WorkList>> {
        self.as_body()?.work_list.get()
    }
}
