//! Notices that the `zklock_once` table of a pool has been dropped.

use std::collections::HashMap;

use sqlx::{Database, Pool, pool::CloseEvent};

use crate::{
    observe::log,
    sync::Mutex,
    transaction::tables::{poll_closed, pool_id},
};

/// The pools on which this process has claimed a key, by [`pool_id`]. Each event fires when its pool is
/// closed or dropped, after which a new pool may get the same id.
#[derive(Default)]
pub(crate) struct UsedTables(Mutex<HashMap<usize, CloseEvent>>);

impl UsedTables {
    pub(crate) fn contains<DB: Database>(&self, pool: &Pool<DB>) -> bool {
        self.0.lock().get_mut(&pool_id(pool)).is_some_and(|end| !poll_closed(end))
    }

    pub(crate) fn insert<DB: Database>(&self, pool: &Pool<DB>) {
        if !self.contains(pool) {
            let mut all = self.0.lock();
            all.retain(|_, end| !poll_closed(end));
            all.insert(pool_id(pool), pool.close_event());
        }
    }

    /// Logs that `table` is gone, unless another call has already done so.
    pub(crate) fn report_missing<DB: Database>(&self, pool: &Pool<DB>, table: &str) {
        if self.0.lock().remove(&pool_id(pool)).is_some() {
            log!(warn: table, "the table `zklock_once` has vanished since this process last used it, so \
                repeats of earlier requests will run again; restore its rows from a backup, and add the \
                table to your schema files so that no tool drops it");
        }
    }
}
