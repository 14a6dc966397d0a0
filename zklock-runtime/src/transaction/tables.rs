//! Where the fence table and the records of `once` are.
//!
//! A body may tell its connection to look for tables in another schema. A second fence table there would keep nobody out, and a
//! second table of records would let a key run again. So the names are taken from the first connection of a pool, and kept.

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
    /// The schema that new tables go to.
    pub(crate) new: Option<String>,
    /// The schema of each table, if it exists.
    pub(crate) fence: Option<String>,
    pub(crate) once: Option<String>,
}

impl Tables {
    /// The short names, until a connection of the pool has been asked.
    pub(crate) fn of<DB: Driver>(&self, pool: &Pool<DB>) -> Names {
        self.with(pool, |known| known.names.clone()).unwrap_or_default()
    }

    pub(super) fn knows<DB: Driver>(&self, pool: &Pool<DB>) -> bool {
        self.with(pool, |_| ()).is_some()
    }

    /// Asks a connection of the pool, unless one was asked before. To be called before a body gets the connection.
    pub(super) async fn locate<DB: Driver>(
        &self,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
    ) -> sqlx::Result<Names> {
        if let Some(names) = self.with(pool, |known| known.names.clone()) {
            return Ok(names);
        }
        if let Some(found) = DB::find_tables(connection).await? {
            self.remember(pool, found);
        }
        Ok(self.of(pool))
    }

    /// A table is not where it was expected. A migration may have put it elsewhere; if the connection finds none, its name stays.
    pub(super) async fn look_again<DB: Driver>(
        &self,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
    ) -> sqlx::Result<()> {
        let Some(now) = DB::find_tables(connection).await? else { return Ok(()) };
        self.with(pool, |Known { found, names, .. }| {
            found.fence = now.fence.or(found.fence.take());
            found.once = now.once.or(found.once.take());
            found.new = found.new.take().or(now.new);
            *names = found.names();
        });
        Ok(())
    }

    /// For a transaction that was begun by hand: the tables that it finds. Where it finds none, those of the installed pool, if that
    /// is of the same database.
    pub(super) async fn by_hand<DB: Driver>(
        &self,
        connection: &mut DB::Connection,
        installed: Option<&Pool<DB>>,
        needs_once: bool,
    ) -> sqlx::Result<Names> {
        let Some(own) = DB::find_tables(connection).await? else { return Ok(Names::default()) };
        let is_complete = own.fence.is_some() && (own.once.is_some() || !needs_once);
        let Some(pool) = installed.filter(|_| !is_complete) else { return Ok(own.names()) };
        Ok(match self.ask(pool).await? {
            Some(Found { database, new, fence, once }) if database == own.database => {
                Found { database, new, fence: own.fence.or(fence), once: own.once.or(once) }.names()
            }
            _ => own.names(),
        })
    }

    async fn ask<DB: Driver>(&self, pool: &Pool<DB>) -> sqlx::Result<Option<Found>> {
        if !self.knows(pool) {
            let Ok(pooled) = tokio::time::timeout(PATIENCE, pool.acquire()).await else {
                // Not remembered: it lacks what the pool sets on its own connections.
                let mut fresh = pool.connect_options().connect().await?;
                let found = DB::find_tables(&mut fresh).await;
                let _ = fresh.close().await;
                return found;
            };
            self.locate(&mut *pooled?, pool).await?;
        }
        Ok(self.with(pool, |known| known.found.clone()))
    }

    /// The first answer stays.
    pub(super) fn remember<DB: Driver>(&self, pool: &Pool<DB>, found: Found) {
        let mut all = self.lock();
        all.retain(|_, known| !known.is_over());
        all.entry(pool_id(pool)).or_insert(Known { names: found.names(), found, end: pool.close_event() });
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
