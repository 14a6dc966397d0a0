//! Support for transaction locks, which the caller's own transaction takes and its COMMIT or
//! ROLLBACK releases.
//!
//! A transaction lock is a database lock on the path, so it needs no extra transaction. A
//! transaction takes it only if the path's queue is empty, and the first entry of a queue is
//! granted only when no transaction holds the path. The two forms therefore exclude each other, and
//! neither blocks a connection while it waits for the other.

use std::sync::Arc;

use super::{
    standby::Standby,
    table::{Expected, Table},
};
use crate::path::LockPath;

/// The right to attempt a transaction lock on a path. Only one task of the process has this right
/// at a time, and the other tasks wait in the queue.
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

    /// Preserves the caller's position. If another task of this process starts to wait for the path
    /// during the attempt, it first puts `standby` into the queue.
    pub(crate) fn keep_turn(&self, standby: &Arc<Standby>) {
        self.table.keep_turn(&self.path, standby);
    }

    /// Disables transaction locks for the rest of this session.
    pub(crate) fn mark_unfit(&self) {
        self.table.mark_unfit(self.expected.session);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.table.unreserve(&self.path);
    }
}
