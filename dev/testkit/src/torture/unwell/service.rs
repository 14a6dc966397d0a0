//! One instance of the application, with its own `Locks` and pool.

use zklock::sqlx::{self, pool::PoolOptions};
use zklock::{Locks, LocksBuilder};

use super::database::Database;
use super::journal::SharedJournal;
use super::plan::LONG_LIMIT;
use super::sql::{Pool, Sql};
use crate::error::Error;
use crate::torture::args::{DatabaseKind, Fault};

const POOL_SIZE: u32 = 6;

pub(super) struct Service {
    pub(super) locks: Locks,
    pub(super) pool: Pool,
    pub(super) journal: SharedJournal,
    /// Whether the driver can lose its place in a reply, as that for MySQL does on a link that splits replies.
    may_misread: bool,
    /// Whether the application's transactions can hold locks. They must run at READ COMMITTED, on the PostgreSQL
    /// database that stores the locks.
    pub(super) has_takeover: bool,
    /// The state of a connection that zklock has not used.
    clean_state: Vec<String>,
}

impl Service {
    /// Connects a service whose locks are in `store`, or else in `database`.
    pub(super) async fn connect(
        database: &Database,
        store: Option<&str>,
        isolation: &str,
        fault: Fault,
        journal: SharedJournal,
    ) -> Result<Self, Error> {
        let pool = open_pool(database, isolation, fault).map_err(Error::other("opening a pool"))?;
        let state = pool.query(state_query(&pool)).await?.concat();
        let is_checked = |word: &&str| fault != Fault::TimeLimit || !word.starts_with("statement_timeout=");
        let clean_state = state.split(' ').filter(is_checked).map(str::to_owned).collect();

        let locks = crate::until_answered(|| builder(&pool, store).connect()).await;
        let locks = locks.map_err(Error::other("connecting to the lock store"))?;
        let may_misread = fault == Fault::Split && !database.kind.is_postgres();
        let has_takeover = database.kind.is_postgres() && store.is_none() && isolation == "READ COMMITTED";
        Ok(Self { locks, pool, journal, may_misread, has_takeover, clean_state })
    }

    /// Fills the pool, and checks each of its connections.
    pub(super) async fn check_pool(&self) -> sqlx::Result<()> {
        let mut connections = Vec::new();
        for _ in 0..POOL_SIZE {
            connections.push(self.check_connection().await?);
        }
        Ok(())
    }

    /// Takes a connection from the pool, and reports any transaction, lock or changed setting on it.
    pub(super) async fn check_connection(&self) -> sqlx::Result<Box<dyn Sql>> {
        let mut connection = self.pool.acquire().await?;
        let rows = connection.query(state_query(&self.pool)).await.inspect_err(|error| {
            if error.as_database_error().is_some_and(|error| error.code().as_deref() == Some("25P02")) {
                self.journal.lock().report("the pool has an aborted transaction", error.to_string());
            }
            if self.may_misread && matches!(error, sqlx::Error::Protocol(_)) {
                self.journal
                    .lock()
                    .report("a connection in the pool misreads its replies", error.to_string());
            }
        })?;

        if self.may_misread && rows.len() != 1 {
            self.journal.lock().report("a connection in the pool misreads its replies", format!("{rows:?}"));
        }
        for state in rows {
            for clean in self.clean_state.iter().filter(|clean| !state.split(' ').any(|word| word == *clean))
            {
                self.journal
                    .lock()
                    .report(format!("a connection in the pool no longer has {clean}"), state.clone());
            }
        }
        Ok(connection)
    }
}

fn open_pool(database: &Database, isolation: &str, fault: Fault) -> sqlx::Result<Pool> {
    const FOLLOW_TIME_LIMIT: &str = "SET /*M! max_statement_time */ /*!50708 max_execution_time */ = DEFAULT";

    if database.kind.is_postgres() {
        // Behind a pooler, the setting of one service would reach the others.
        let isolation = if database.kind == DatabaseKind::PgBouncer { "READ COMMITTED" } else { isolation };
        let options = pool_options(format!("SET default_transaction_isolation = '{isolation}'"));
        return options.connect_lazy(&database.url).map(Pool::Postgres);
    }

    let mut options =
        pool_options::<sqlx::MySql>(format!("SET SESSION TRANSACTION ISOLATION LEVEL {isolation}"));
    if fault == Fault::TimeLimit {
        // Unlike PostgreSQL, these servers do not apply a new global limit to open connections.
        options = options.before_acquire(|connection, _| {
            Box::pin(async { connection.query(FOLLOW_TIME_LIMIT).await.map(|_| true) })
        });
    }
    options.connect_lazy(&database.url).map(Pool::MySql)
}

fn pool_options<DB: sqlx::Database<Connection: Sql>>(setup: String) -> PoolOptions<DB> {
    let options = PoolOptions::<DB>::new().max_connections(POOL_SIZE).acquire_timeout(LONG_LIMIT);
    options.after_connect(move |connection, _| {
        let reply = connection.query(&setup);
        Box::pin(async { reply.await.map(drop) })
    })
}

fn state_query(pool: &Pool) -> &'static str {
    match pool {
        Pool::Postgres(_) => include_str!("postgres_state.sql"),
        Pool::MySql(_) => include_str!("mysql_state.sql"),
    }
}

fn builder(pool: &Pool, store: Option<&str>) -> LocksBuilder {
    match (pool, store) {
        (Pool::Postgres(pool), Some(store)) => Locks::builder(store).pool(pool.clone()),
        (Pool::MySql(pool), Some(store)) => Locks::builder(store).pool(pool.clone()),
        (Pool::Postgres(pool), None) => Locks::database(pool.clone()),
        (Pool::MySql(pool), None) => Locks::database(pool.clone()),
    }
}
