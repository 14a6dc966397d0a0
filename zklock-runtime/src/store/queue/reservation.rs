//! The second form of a lock: taken by the transaction that needs it, and freed by its end.
//!
//! It is a lock of the database on the path, held by the transaction itself, so it costs no transaction of its own. It is taken only
//! where nobody stands in the path's line, and whoever comes to the front of the line waits until no transaction has it. So the
//! two forms exclude each other, and neither waits for the other on a connection.

use std::sync::Arc;

use super::{
    standby::Standby,
    table::{Expected, Table},
};
use crate::path::LockPath;

/// The right to try it for a path. One task of a process has it at a time: others stand in line.
#[derive(Debug)]
pub(crate) struct Reservation {
    pub(crate) table: Arc<Table>,
    pub(crate) path: LockPath,
    pub(crate) expected: Expected,
}

impl Reservation {
    pub(crate) fn new(table: &Arc<Table>, path: &LockPath) -> Option<Self> {
        let expected = table.reserve(path)?;
        Some(Self { table: table.clone(), path: path.clone(), expected })
    }

    /// Whoever of this process gets in line during the try puts `standby` there first.
    pub(crate) fn keep_turn(&self, standby: &Arc<Standby>) {
        self.table.keep_turn(&self.path, standby);
    }

    /// No transaction tries it again during this session.
    pub(crate) fn mark_unfit(&self) {
        self.table.mark_unfit(self.expected.session);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.table.unreserve(&self.path);
    }
}
