//! Remembers whether a pool connects to the database that stores the locks.
//!
//! The lock store has an id (its ensemble) in the `zklock_server` table, and each fence row records
//! that id. A TRUNCATE or a restore changes the id. A new fence row with the old id would then
//! reject every later holder. On such a pool, a fence row is therefore created only while
//! `zklock_server` still has the row's id.

use std::{any::TypeId, sync::Arc};

use super::state::PoolState;
use crate::{sync::Mutex, transaction::driver::Database};

/// The number of lock store ids (ensembles) that are remembered for each pool. The latest id is not
/// enough, because a call may still hold a lock that it acquired before the id changed.
const REMEMBERED: usize = 16;

/// The results of the searches for the lock tables in one pool's database, oldest first.
#[derive(Default)]
pub(crate) struct LockTables(Mutex<Vec<Search>>);

/// The id of a lock store that was searched for, and the name of the table in which it was found,
/// if any.
type Search = ([u8; 16], Option<Arc<str>>);

impl PoolState {
    /// Checks whether the pool's database contains the lock store with the id `ensemble`, and
    /// caches the result. Nothing is done if a result is already cached, or if the locks are stored
    /// in another type of database.
    pub(crate) async fn search_for_lock_tables<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        ensemble: [u8; 16],
    ) -> sqlx::Result<()> {
        if self.common.store.get() == Some(&TypeId::of::<DB>()) && self.lock_tables.result(ensemble).is_none()
        {
            match self.lock_tables.confirm::<DB>(connection, ensemble).await {
                // Ignore an error reply from the server. The call's transaction does not need
                // access to the lock tables, so it can continue without the result.
                Ok(_) | Err(sqlx::Error::Database(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl LockTables {
    /// Returns whether the pool's database stores, or has stored, the locks of `ensemble`. Queries
    /// the database unless the ensemble has been found there before.
    pub(crate) async fn confirm<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        ensemble: [u8; 16],
    ) -> sqlx::Result<bool> {
        if self.server_table(ensemble).is_some() {
            return Ok(true);
        }

        let table = DB::find_ensemble(connection, &ensemble).await?.map(Arc::from);
        let is_local = table.is_some();

        let mut results = self.0.lock();
        if let Some((_, known)) = results.iter_mut().find(|(searched, _)| *searched == ensemble) {
            // Never replace a positive result with a negative one. A concurrent search may have
            // found the lock store's id just before that id was deleted.
            *known = known.take().or(table);
        } else {
            if results.len() == REMEMBERED {
                results.remove(0);
            }
            results.push((ensemble, table));
        }
        Ok(is_local)
    }

    /// Returns the qualified name of the `zklock_server` table in which an earlier search on this
    /// pool found the lock store id `ensemble`.
    pub(crate) fn server_table(&self, ensemble: [u8; 16]) -> Option<Arc<str>> {
        self.result(ensemble)?.1
    }

    fn result(&self, ensemble: [u8; 16]) -> Option<Search> {
        self.0.lock().iter().find(|(searched, _)| *searched == ensemble).cloned()
    }
}
