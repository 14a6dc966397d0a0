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
use tokio::{sync::Semaphore, time::timeout};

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
    let (value, connection) = run_and_keep(pool, if_full, remaining, &work).await?;
    connection.give_back().await;
    Some(value)
}

/// Does the same as [`run`], and also returns the connection.
pub(crate) async fn run_and_keep<DB: Driver, T>(
    pool: &Pool<DB>,
    if_full: IfPoolIsFull,
    remaining: Option<Duration>,
    work: &impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, sqlx::Result<T>>,
) -> Option<(T, SecondConnection<DB>)> {
    let limit = remaining.map_or(TIMEOUT, |left| TIMEOUT.min(left / 4));
    let run = async {
        let _permit = QUERIES.acquire().await.ok()?;
        // Never wait for a full pool, whose connections may all be waiting for the caller's lock.
        if let Some(idle) = pool.try_acquire()
            && let Ok(value) = run_on(idle, work).await
        {
            return value;
        }
        if pool.size() < pool.options().get_max_connections()
            && let Ok(Ok(pooled)) = timeout(POOL_TIMEOUT.min(limit / 2), pool::acquire(pool)).await
            && let Ok(value) = run_on(pooled, work).await
        {
            return value;
        }
        if if_full == IfPoolIsFull::GiveUp {
            return None;
        }
        if let Some(spare) = Spare::of(pool) {
            return run_on(outlined(spare.pool.acquire()).await.ok()?, work).await.ok()?;
        }
        let mut fresh = outlined(pool.connect_options().connect()).await.ok()?;
        let Ok(value) = work(&mut fresh).await else {
            let _ = fresh.close().await;
            return None;
        };
        Some((value, SecondConnection { pooled: None, unpooled: Some(fresh) }))
    };
    timeout(limit, run).await.ok()?
}

/// Returns `Ok(None)` if `work` fails on a live connection, and `Err` if the connection is broken.
pub(crate) async fn run_on<DB: Driver, T>(
    connection: PoolConnection<DB>,
    work: &impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, sqlx::Result<T>>,
) -> sqlx::Result<Option<(T, SecondConnection<DB>)>> {
    let mut borrowed = SecondConnection { pooled: None, unpooled: None };
    let connection = borrowed.pooled.insert(connection);
    if let Ok(value) = work(connection).await {
        return Ok(Some((value, borrowed)));
    }
    // The kind of error proves nothing, because a server can send one when it closes an idle connection.
    let pinged = connection.ping().await;
    if pinged.is_err() {
        // This makes room in the pool at once, whereas sqlx would close the connection in the background.
        drop(borrowed.pooled.take().map(PoolConnection::detach));
    }
    pinged.map(|()| None)
}

/// A connection that is closed when this value is dropped, unless it is given back. Only one field is set.
pub(crate) struct SecondConnection<DB: Driver> {
    pooled: Option<PoolConnection<DB>>,
    unpooled: Option<DB::Connection>,
}

impl<DB: Driver> SecondConnection<DB> {
    pub(crate) fn get(&mut self) -> sqlx::Result<&mut DB::Connection> {
        self.pooled.as_deref_mut().or(self.unpooled.as_mut()).ok_or(sqlx::Error::PoolClosed)
    }

    pub(crate) fn is_pooled(&self) -> bool {
        self.pooled.is_some()
    }

    /// Lets the pool open another connection in place of this one.
    pub(crate) fn leave_pool(&mut self) {
        if let Some(pooled) = self.pooled.take() {
            self.unpooled = Some(pooled.detach());
        }
    }

    /// Returns the connection to its pool, or closes it if it has none.
    pub(crate) async fn give_back(mut self) {
        drop(self.pooled.take());
        if let Some(connection) = self.unpooled.take() {
            let _ = timeout(TIMEOUT, connection.close()).await;
        }
    }
}

impl<DB: Driver> Drop for SecondConnection<DB> {
    fn drop(&mut self) {
        // Closing a connection of SQLite could destroy an in-memory database, and no work on SQLite
        // opens a transaction.
        if let Some(connection) = self.pooled.as_mut().filter(|_| !DB::IN_PROCESS) {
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
        let (options, mut open) = (original.connect_options(), OPEN.lock());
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
        let _ = timeout(SPARE_LIFETIME, closed).await;
        loop {
            match Arc::try_unwrap(self) {
                Ok(unused) => return outlined(unused.pool.close()).await,
                Err(used) => self = used,
            }
            tokio::time::sleep(SPARE_LIFETIME).await;
        }
    }
}
