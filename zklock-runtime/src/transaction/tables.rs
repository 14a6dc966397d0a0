//! Where the fence table and the records of `once` are.
//!
//! A body may tell its connection to look for tables in another schema. A second fence table there would keep nobody out, and a
//! second table of records would let a key run again. So tables are looked for where the first connection of a pool looked.

use std::{
    collections::HashMap,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Waker},
    time::Duration,
};

use sqlx::{ConnectOptions, Connection, Pool, pool::CloseEvent};

use super::database::Driver;

/// The fence table, as each connection finds it for itself.
pub(crate) const TABLE: &str = "zklock_fence";
/// The same for the records of `once`.
pub(crate) const ONCE_TABLE: &str = "zklock_once";

/// How long a pool is waited for only to ask where its tables are. Its last connection may be the caller's.
const PATIENCE: Duration = Duration::from_millis(250);

/// The tables of each pool.
#[derive(Default)]
pub(crate) struct Tables(Mutex<HashMap<usize, Known>>);

struct Known {
    found: Found,
    names: Names,
    /// Happens when the pool is closed or dropped. Another one may have its id then.
    end: CloseEvent,
}

/// The names that statements use.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    pub(crate) fence: Arc<str>,
    pub(crate) once: Arc<str>,
}

/// What a connection finds. Schemas are quoted.
#[derive(Clone, Debug, Default)]
pub struct Found {
    pub(crate) database: String,
    /// Where it has looked, as the server writes that.
    pub(crate) search_path: String,
    /// The schema that new tables go to.
    pub(crate) new: Option<String>,
    /// The schema of each table, if it exists.
    pub(crate) fence: Option<String>,
    pub(crate) once: Option<String>,
}

/// The tables that a call is about to use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    pub(super) fence: bool,
    pub(super) once: bool,
}

impl Tables {
    /// The short names, until a connection of the pool has been asked.
    pub(crate) fn of<DB: Driver>(&self, pool: &Pool<DB>) -> Names {
        self.with(pool, |known| known.names.clone()).unwrap_or_default()
    }

    pub(super) fn knows<DB: Driver>(&self, pool: &Pool<DB>) -> bool {
        self.with(pool, |_| ()).is_some()
    }

    /// Asks the server, unless all that is needed was seen before: a migration may have created it since. The first time, no body
    /// may have had the connection.
    pub(super) async fn locate<DB: Driver>(
        &self,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
        needs: Needs,
    ) -> sqlx::Result<Names> {
        let seen = self.with(pool, |Known { found, names, .. }| {
            if found.has(needs) { Ok(names.clone()) } else { Err(found.search_path.clone()) }
        });
        let search_path = match seen.transpose() {
            Ok(Some(names)) => return Ok(names),
            Ok(None) => None,
            Err(search_path) => Some(search_path),
        };
        let found = DB::find_tables(connection, search_path.as_deref()).await?;
        // Without any schema there is nothing to go by.
        if let Some(found) = found.filter(|found| found.new.is_some()) {
            self.remember(pool, found);
        }
        Ok(self.of(pool))
    }

    /// For a transaction that was begun by hand: the tables that it finds. Where it was told to look elsewhere and finds none, those
    /// of the installed pool, if that is of the same database.
    pub(super) async fn by_hand<DB: Driver>(
        &self,
        connection: &mut DB::Connection,
        installed: Option<&Pool<DB>>,
        needs: Needs,
    ) -> sqlx::Result<Names> {
        let Some(mut own) = DB::find_tables(connection, None).await? else { return Ok(Names::default()) };
        if let Some(pool) = installed.filter(|_| !own.has(needs))
            && DB::looks_elsewhere(connection).await?
            && let Some(usual) = self.ask(pool).await?.filter(|usual| usual.database == own.database)
            && let Some(found) = DB::find_tables(connection, Some(&usual.search_path)).await?
        {
            own.new.clone_from(&found.new);
            own.add(found);
        }
        Ok(own.names())
    }

    async fn ask<DB: Driver>(&self, pool: &Pool<DB>) -> sqlx::Result<Option<Found>> {
        if !self.knows(pool) {
            let Ok(pooled) = tokio::time::timeout(PATIENCE, pool.acquire()).await else {
                // Not remembered: it lacks what the pool sets on its own connections.
                let mut fresh = pool.connect_options().connect().await?;
                let found = DB::find_tables(&mut fresh, None).await;
                let _ = fresh.close().await;
                return found;
            };
            self.locate(&mut *pooled?, pool, Needs { fence: false, once: false }).await?;
        }
        Ok(self.with(pool, |known| known.found.clone()))
    }

    pub(super) fn remember<DB: Driver>(&self, pool: &Pool<DB>, found: Found) {
        let mut all = self.lock();
        all.retain(|_, known| !known.is_over());
        let end = pool.close_event();
        let first = Known { found: found.clone(), names: Names::default(), end };
        let known = all.entry(pool_id(pool)).or_insert(first);
        if known.found.search_path == found.search_path {
            known.found.add(found);
        }
        known.names = known.found.names();
    }

    fn with<DB: Driver, T>(&self, pool: &Pool<DB>, work: impl FnOnce(&mut Known) -> T) -> Option<T> {
        let mut all = self.lock();
        let known = all.get_mut(&pool_id(pool))?;
        // Transactions go on while their pool closes.
        (pool.is_closed() || !known.is_over()).then(|| work(known))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<usize, Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn is_over(&mut self) -> bool {
        Pin::new(&mut self.end).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }
}

impl Found {
    fn has(&self, needs: Needs) -> bool {
        (self.fence.is_some() || !needs.fence) && (self.once.is_some() || !needs.once)
    }

    /// Fills in the tables that are missing. The others never move.
    fn add(&mut self, other: Self) {
        self.fence = self.fence.take().or(other.fence);
        self.once = self.once.take().or(other.once);
    }

    fn names(&self) -> Names {
        let name = |schema: Option<&String>, table: &str| match schema.or(self.new.as_ref()) {
            Some(schema) => format!("{schema}.{table}").into(),
            None => table.into(),
        };
        Names { fence: name(self.fence.as_ref(), TABLE), once: name(self.once.as_ref(), ONCE_TABLE) }
    }
}

impl Default for Names {
    fn default() -> Self {
        Self { fence: TABLE.into(), once: ONCE_TABLE.into() }
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.lock().values().map(|known| &known.names)).finish()
    }
}

/// Tells pools apart. All clones of a pool have one id for as long as one of them lives, also after a change of its password.
pub(crate) fn pool_id<DB: sqlx::Database>(pool: &Pool<DB>) -> usize {
    std::ptr::from_ref(pool.options()).addr()
}

#[cfg(all(test, feature = "postgres"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pool_that_gets_the_id_of_one_that_is_gone_does_not_get_its_tables() {
        let tables = Tables::default();
        for _ in 0..100 {
            let options = sqlx::postgres::PgPoolOptions::new().max_lifetime(None).idle_timeout(None);
            let pool = options.connect_lazy_with(sqlx::postgres::PgConnectOptions::new());
            assert_eq!(&*tables.of(&pool).fence, TABLE);
            tables.remember(&pool, Found { new: Some("app".to_owned()), ..Found::default() });
            assert_eq!(&*tables.of(&pool).fence, "app.zklock_fence");
        }
        assert_eq!(tables.lock().len(), 1);
    }
}
