//! Runs optional statements beside an open transaction, for what that transaction cannot read or write.

use std::{
    any::Any,
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::{
    ConnectOptions, Connection, Pool,
    pool::{CloseEvent, PoolConnection, PoolOptions},
};
use tokio::sync::Semaphore;

use super::{BoxFuture, database::Driver};
use crate::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Limits how many of these queries run at a time in the whole process. A limit per pool would let a
/// service with a pool for each tenant exceed the server's limit on connections.
static QUERIES: Semaphore = Semaphore::const_new(SPARE_CONNECTIONS as usize);

/// The size of a [`Spare`] pool, and the time after which it is closed unless a query is using it.
const SPARE_CONNECTIONS: u32 = 4;
const SPARE_LIFETIME: Duration = Duration::from_secs(2);

/// Returns the rows of `query`. Returns `None` if the query fails, or would take more than a quarter
/// of the `remaining` time of the caller's lock.
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) async fn fetch<DB: Driver>(
    pool: &Pool<DB>,
    query: String,
    remaining: Option<Duration>,
) -> Option<Vec<DB::Row>>
where
    for<'c> &'c mut DB::Connection: sqlx::Executor<'c, Database = DB>,
{
    let fetched = run(pool, remaining, move |connection| {
        let query = sqlx::raw_sql(sqlx::AssertSqlSafe(query.clone()));
        Box::pin(async move {
            match sqlx::Executor::fetch_all(connection, query).await {
                Err(sqlx::Error::Database(_)) => Ok(None),
                rows => rows.map(Some),
            }
        })
    });
    fetched.await?
}

/// Runs `work` on a second connection, and returns `None` if that fails or would take more than a quarter
/// of the `remaining` time. If `work` fails or is cancelled,
/// the connection is closed, because a transaction may still be open on it.
pub(super) async fn run<DB: Driver, T>(
    pool: &Pool<DB>,
    remaining: Option<Duration>,
    work: impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, sqlx::Result<T>>,
) -> Option<T> {
    let run = async {
        let _permit = QUERIES.acquire().await.ok()?;
        // Never wait for the pool, whose connections may all be waiting for the caller's lock.
        if let Some(pooled) = pool.try_acquire() {
            match run_on(pooled, &work).await {
                Ok(value) => return Some(value),
                Err(sqlx::Error::Database(_)) => return None,
                Err(_) => {}
            }
        }
        if let Some(spare) = Spare::of(pool) {
            return run_on(spare.pool.acquire().await.ok()?, &work).await.ok();
        }
        let mut fresh = pool.connect_options().connect().await.ok()?;
        let result = work(&mut fresh).await;
        let _ = fresh.close().await;
        result.ok()
    };
    let limit = remaining.map_or(TIMEOUT, |left| TIMEOUT.min(left / 4));
    tokio::time::timeout(limit, run).await.ok()?
}

async fn run_on<DB: Driver, T>(
    connection: PoolConnection<DB>,
    work: &impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, sqlx::Result<T>>,
) -> sqlx::Result<T> {
    let mut borrowed = Borrowed { connection, is_clean: false };
    let result = work(&mut borrowed.connection).await;
    borrowed.is_clean = result.is_ok();
    result
}

/// A connection that returns to its pool only if it is clean.
struct Borrowed<DB: Driver> {
    connection: PoolConnection<DB>,
    is_clean: bool,
}

impl<DB: Driver> Drop for Borrowed<DB> {
    fn drop(&mut self) {
        // Closing a connection of SQLite could destroy an in-memory database, and no work on SQLite
        // opens a transaction.
        if !self.is_clean && !DB::IN_PROCESS {
            self.connection.close_on_drop();
        }
    }
}

/// A short-lived pool that stands in for a pool without an idle connection.
struct Spare<DB: sqlx::Database> {
    /// The options of the application's pool, whose address identifies that pool.
    options: Arc<<DB::Connection as Connection>::Options>,
    pool: Pool<DB>,
}

impl<DB: sqlx::Database> Spare<DB> {
    /// Returns `None` while another pool has a spare pool.
    fn of(original: &Pool<DB>) -> Option<Arc<Self>> {
        // A process keeps only one spare pool, because a service with a pool or a `Locks` for each tenant
        // would otherwise exceed the server's limit on connections.
        static OPEN: Mutex<Option<Weak<dyn Any + Send + Sync>>> = Mutex::new(None);
        let (options, mut open) = (original.connect_options(), OPEN.lock());
        if let Some(spare) = open.as_ref().and_then(Weak::upgrade) {
            return spare.downcast::<Self>().ok().filter(|spare| Arc::ptr_eq(&spare.options, &options));
        }
        let pool =
            PoolOptions::new().max_connections(SPARE_CONNECTIONS).connect_lazy_with((*options).clone());
        let spare = Arc::new(Self { options, pool });
        *open = Some(Arc::<Self>::downgrade(&spare));
        tokio::spawn(spare.clone().close_later(original.close_event()));
        Some(spare)
    }

    /// Closes the spare pool after `SPARE_LIFETIME`, or as soon as the application's pool is
    /// `closed`, because an open connection delays `DROP DATABASE`.
    async fn close_later(mut self: Arc<Self>, closed: CloseEvent) {
        let _ = tokio::time::timeout(SPARE_LIFETIME, closed).await;
        loop {
            match Arc::try_unwrap(self) {
                Ok(unused) => return unused.pool.close().await,
                Err(used) => self = used,
            }
            tokio::time::sleep(SPARE_LIFETIME).await;
        }
    }
}
