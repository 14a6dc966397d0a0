//! Remembers which pools connect to the database that stores the locks.
//!
//! After a TRUNCATE or a restore, that database has another ensemble, and a new fence row of the
//! old ensemble would reject every later holder. On such a pool, a fence row is therefore created
//! only while `zklock_server` still has the row's ensemble.

use std::{
    any::TypeId,
    collections::HashMap,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    task::{Context, Waker},
};

use sqlx::{Pool, pool::CloseEvent};

use crate::transaction::{database::Database, tables::pool_id};

/// The number of ensembles that are remembered for each pool. The latest one is not enough, because
/// a call may still hold a lock of an earlier ensemble.
const REMEMBERED: usize = 16;

/// A cache of the `zklock_server` table in which each pool has found each ensemble.
#[derive(Default)]
pub(crate) struct LocalLocks {
    /// The sqlx database type of the lock store, if the store is PostgreSQL or MySQL.
    store: OnceLock<TypeId>,
    pools: Mutex<HashMap<usize, Searches>>,
}

/// An ensemble that was searched for, and the table that had it.
type Search = ([u8; 16], Option<Arc<str>>);

struct Searches {
    /// The searches on this pool, oldest first.
    results: Vec<Search>,
    /// Fires when the pool is closed or dropped. A new pool may then get the same id.
    end: CloseEvent,
}

impl LocalLocks {
    /// Records the sqlx database type of the lock store. Pools of other types are never searched.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn set_store(&self, database: TypeId) {
        self.store.get_or_init(|| database);
    }

    /// Searches the pool's database for `ensemble`, unless that has been done before or the lock
    /// store is of another type.
    pub(crate) async fn search_once<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
        ensemble: [u8; 16],
    ) -> sqlx::Result<()> {
        if self.store.get() == Some(&TypeId::of::<DB>()) && self.result(pool, ensemble).is_none() {
            match self.confirm(connection, pool, ensemble).await {
                // The call does not need the lock tables, so it goes on if the server rejects the query.
                Ok(_) | Err(sqlx::Error::Database(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns whether the pool's database stores, or has stored, the locks of `ensemble`. Queries
    /// the database unless the ensemble has been found there before.
    pub(crate) async fn confirm<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
        ensemble: [u8; 16],
    ) -> sqlx::Result<bool> {
        if self.server_table(pool, ensemble).is_some() {
            return Ok(true);
        }
        let table = DB::find_ensemble(connection, &ensemble).await?.map(Arc::from);
        let is_local = table.is_some();
        let mut pools = self.lock();
        pools.retain(|_, searches| !searches.poll_closed());
        let first = || Searches { results: Vec::new(), end: pool.close_event() };
        let results = &mut pools.entry(pool_id(pool)).or_insert_with(first).results;
        if let Some((_, known)) = results.iter_mut().find(|(searched, _)| *searched == ensemble) {
            // A concurrent search may have found the ensemble just before it was deleted.
            *known = known.take().or(table);
        } else {
            if results.len() == REMEMBERED {
                results.remove(0);
            }
            results.push((ensemble, table));
        }
        Ok(is_local)
    }

    /// Returns the qualified name of the table in which the pool has found `ensemble`.
    pub(crate) fn server_table<DB: Database>(&self, pool: &Pool<DB>, ensemble: [u8; 16]) -> Option<Arc<str>> {
        self.result(pool, ensemble)?.1
    }

    fn result<DB: Database>(&self, pool: &Pool<DB>, ensemble: [u8; 16]) -> Option<Search> {
        let mut pools = self.lock();
        let searches = pools.get_mut(&pool_id(pool))?;
        // If this pool itself is closed, its entry is still valid, because transactions keep running
        // while their pool closes.
        if !pool.is_closed() && searches.poll_closed() {
            return None;
        }
        searches.results.iter().find(|(searched, _)| *searched == ensemble).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<usize, Searches>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Searches {
    fn poll_closed(&mut self) -> bool {
        Pin::new(&mut self.end).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }
}

impl fmt::Debug for LocalLocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.lock().values().map(|searches| &searches.results)).finish()
    }
}
