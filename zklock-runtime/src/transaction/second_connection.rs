//! Runs an optional query beside an open transaction, for facts that the transaction cannot read.

use std::{
    any::Any,
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, Executor, Pool,
    pool::{CloseEvent, PoolOptions},
    raw_sql,
};
use tokio::sync::Semaphore;

use crate::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Limits how many of these queries run at a time in the whole process.
static QUERIES: Semaphore = Semaphore::const_new(SPARE_CONNECTIONS as usize);

/// The size of a [`Spare`] pool, and the time after which it is closed unless a query is using it.
const SPARE_CONNECTIONS: u32 = 4;
const SPARE_LIFETIME: Duration = Duration::from_secs(2);

/// Returns the rows of `query`. Returns `None` if the query fails, or would take more than a quarter
/// of the `remaining` time of the caller's lock.
pub(super) async fn fetch<DB: sqlx::Database>(
    pool: &Pool<DB>,
    query: String,
    remaining: Option<Duration>,
) -> Option<Vec<DB::Row>>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    let fetch = async {
        let _permit = QUERIES.acquire().await.ok()?;
        let query = || raw_sql(AssertSqlSafe(query.as_str()));
        // Never wait for the pool, whose connections may all be waiting for the caller's lock.
        if let Some(mut pooled) = pool.try_acquire() {
            match pooled.fetch_all(query()).await {
                Ok(rows) => return Some(rows),
                Err(sqlx::Error::Database(_)) => return None,
                Err(_) => pooled.close_on_drop(),
            }
        }
        if let Some(spare) = Spare::of(pool) {
            let mut connection = spare.pool.acquire().await.ok()?;
            return connection.fetch_all(query()).await.ok();
        }
        let mut fresh = pool.connect_options().connect().await.ok()?;
        let rows = fresh.fetch_all(query()).await;
        let _ = fresh.close().await;
        rows.ok()
    };
    let limit = remaining.map_or(TIMEOUT, |left| TIMEOUT.min(left / 4));
    tokio::time::timeout(limit, fetch).await.ok()?
}

/// A short-lived pool that stands in for a pool without an idle connection.
struct Spare<DB: sqlx::Database> {
    /// The options of the application's pool, whose address identifies that pool.
    options: Arc<<DB::Connection as Connection>::Options>,
    pool: Pool<DB>,
}

impl<DB: sqlx::Database> Spare<DB> {
    /// Returns `None` while another pool has a spare pool. A process keeps only one, because a service
    /// with a pool for each tenant would otherwise exceed the server's limit on connections.
    fn of(original: &Pool<DB>) -> Option<Arc<Self>> {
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

    /// Does not wait once the application's pool is `closed`, because a connection delays `DROP DATABASE`.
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
