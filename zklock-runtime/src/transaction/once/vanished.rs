//! Notices that the `zklock_once` table of a pool has been dropped.

use std::sync::atomic::Ordering;

use crate::{observe::log, transaction::pool::state::PoolState};

impl PoolState {
    /// Returns whether a call on this pool has claimed a key since the table was last reported missing.
    pub(crate) fn had_once_table(&self) -> bool {
        self.had_once_table.load(Ordering::Relaxed)
    }

    pub(crate) fn record_claim(&self) {
        self.had_once_table.store(true, Ordering::Relaxed);
    }

    /// Logs that `table` is gone, unless another call has already done so.
    pub(crate) fn report_vanished(&self, table: &str) {
        if self.had_once_table.swap(false, Ordering::Relaxed) {
            log!(warn: table, "the table `zklock_once` has vanished since this process last used it, so \
                repeats of earlier requests will run again; restore its rows from a backup, and add the \
                table to your schema files so that no tool drops it");
        }
    }
}
