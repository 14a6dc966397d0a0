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

use crate::{
    boxed::{BoxFuture, boxed, outlined},
    sync::Mutex,
    transaction::{driver::Driver, pool},
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Limits how many of these queries run at a time in the whole process. A limit per pool would let a
/// service with a pool for each tenant exceed the server's limit on connections.
static QUERIES: Semaphore = Semaphore::const_new(SPARE_CONNECTIONS as usize);

/// The size of a [`Spare`] pool, and the time after which it is closed unless a query is using it.
const SPARE_CONNECTIONS: u32 = 4;
const SPARE_LIFETIME: Duration = Duration::from_secs(2);

/// The longest wait for a pool that had room. Another task can take that room first, and may then wait for
/// the caller's lock.
const POOL_TIMEOUT: Duration = Duration::from_millis(250);

/// What [`run`] does if the application's pool cannot supply a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfPoolIsFull {
    /// Use a connection outside the pool.
    Connect,
    GiveUp,
}

/// Returns the rows of `query`. Returns `None` if the query fails, or would take more than a quarter
/// of the `remaining` time of the caller's lock.
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) async fn fetch<DB: Driver>(
    pool: &Pool<DB>,
    query: String,
    remaining: Option<Duration>,
) -> Option<Vec<DB::Row>>
where
    for<'c> &'c mut DB::Connection: sqlx::Executor<'c, Database = DB>,
{
    let fetched = run(pool, IfPoolIsFull::Connect, remaining, move |connection| {
        let query = sqlx::raw_sql(sqlx::AssertSqlSafe(query.clone()));
        Box::pin(async move {
            match sqlx::Executor::fetch_all(&mut *connection, query).await {
                Err(sqlx::Error::Database(_)) => connection.ping().await.map(|()| None),
                rows => rows.map(Some),
            }
        })
    });
    fetched.await?
}

/// Runs `work` on a second connection, and returns `None` if that fails or would take more than a quarter
/// of the `remaining` time. If `work` fails or is cancelled,
/// the connection is closed, because a transaction may still be open on it.
pub(crate) async fn run<DB: Driver, T>(
    pool: &Pool<DB>,
    if_full: IfPoolIsFull,
    remaining: Option<Duration>,
    work: impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, sqlx::Result<T>>,
) -> Option<T> {
    let limit = remaining.map_or(TIMEOUT, |left| TIMEOUT.min(left / 4));
    let run = async {
        let _permit = QUERIES.acquire().await.ok()?;

        // Never wait for a full pool, whose connections may all be waiting for the caller's lock.
        if let Some(idle) = pool.try_acquire()
            && let Ok(value) = run_on(idle, &work).await
        {
            return value;
        }

        if pool.size() < pool.options().get_max_connections()
            && let Ok(Ok(pooled)) =
                tokio::time::timeout(POOL_TIMEOUT.min(limit / 2), pool::acquire(pool)).await
            && let Ok(value) = run_on(pooled, &work).await
        {
            return value;
        }

        if if_full == IfPoolIsFull::GiveUp {
            return None;
        }

        if let Some(spare) = Spare::of(pool) {
            return run_on(outlined(spare.pool.acquire()).await.ok()?, &work).await.ok()?;
        }

        let mut fresh = outlined(pool.connect_options().connect()).await.ok()?;
        let result = work(&mut fresh).await;
        let _ = fresh.close().await;
        result.ok()
    };

    tokio::time::timeout(limit, run).await.ok()?
}

/// Returns `Ok(None)` if `work` fails on a live connection, and `Err` if the connection is broken.
async fn run_on<DB: Driver, T>(
    connection: PoolConnection<DB>,
    work: &impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, sqlx::Result<T>>,
) -> sqlx::Result<Option<T>> {
    let mut borrowed = Borrowed(None);
    let connection = borrowed.0.insert(connection);
    if let Ok(value) = work(connection).await {
        drop(borrowed.0.take());
        return Ok(Some(value));
    }
    // The kind of error proves nothing, because a server can send one when it closes an idle connection.
    let pinged = connection.ping().await;
    if pinged.is_err() {
        // This makes room in the pool at once, whereas sqlx would close the connection in the background.
        drop(borrowed.0.take().map(PoolConnection::detach));
    }
    pinged.map(|()| None)
}

/// Closes its connection when it is dropped, unless the connection has been taken out.
struct Borrowed<DB: Driver>(Option<PoolConnection<DB>>);

impl<DB: Driver> Drop for Borrowed<DB> {
    fn drop(&mut self) {
        // Closing a connection of SQLite could destroy an in-memory database, and no work on SQLite
        // opens a transaction.
        if let Some(connection) = self.0.as_mut()
            && !DB::IN_PROCESS
        {
            connection.close_on_drop();
        }
    }
}

/// A short-lived pool that stands in for a full pool.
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

        let options = original.connect_options();
        let mut open = OPEN.lock();
        if let Some(spare) = open.as_ref().and_then(Weak::upgrade) {
            return spare.downcast::<Self>().ok().filter(|spare| Arc::ptr_eq(&spare.options, &options));
        }

        let pool =
            PoolOptions::new().max_connections(SPARE_CONNECTIONS).connect_lazy_with((*options).clone());
        let spare = Arc::new(Self { options, pool });
        *open = Some(Arc::<Self>::downgrade(&spare));
        tokio::spawn(boxed(spare.clone().close_later(original.close_event())));
        Some(spare)
    }

    /// Closes the spare pool after `SPARE_LIFETIME`, or as soon as the application's pool is
    /// `closed`, because an open connection delays `DROP DATABASE`.
    async fn close_later(mut self: Arc<Self>, closed: CloseEvent) {
        let _ = tokio::time::timeout(SPARE_LIFETIME, closed).await;
        loop {
            match Arc::try_unwrap(self) {
                Ok(unused) => return outlined(unused.pool.close()).await,
                Err(used) => self = used,
            }
            tokio::time::sleep(SPARE_LIFETIME).await;
        }
    }
}
