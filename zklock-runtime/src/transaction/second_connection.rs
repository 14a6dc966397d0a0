//! Runs an optional query beside an open transaction, for facts that the transaction cannot read.

use std::{
    any::Any,
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::{AssertSqlSafe, Connection, Executor, Pool, pool::PoolOptions, raw_sql};

use crate::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(5);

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
        let query = || raw_sql(AssertSqlSafe(query.as_str()));
        // Never wait for the pool, whose connections may all be waiting for the caller's lock.
        if let Some(mut pooled) = pool.try_acquire() {
            match pooled.fetch_all(query()).await {
                Ok(rows) => return Some(rows),
                Err(sqlx::Error::Database(_)) => return None,
                Err(_) => pooled.close_on_drop(),
            }
        }
        let spare = Spare::of(pool);
        let mut connection = spare.pool.acquire().await.ok()?;
        connection.fetch_all(query()).await.ok()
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
    fn of(pool: &Pool<DB>) -> Arc<Self> {
        static OPEN: Mutex<Vec<Weak<dyn Any + Send + Sync>>> = Mutex::new(Vec::new());
        let (options, mut open) = (pool.connect_options(), OPEN.lock());
        open.retain(|spare| spare.strong_count() > 0);
        let mut spares = open.iter().filter_map(|spare| spare.upgrade()?.downcast::<Self>().ok());
        if let Some(spare) = spares.find(|spare| Arc::ptr_eq(&spare.options, &options)) {
            return spare;
        }
        let pool =
            PoolOptions::new().max_connections(SPARE_CONNECTIONS).connect_lazy_with((*options).clone());
        let spare = Arc::new(Self { options, pool });
        open.push(Arc::<Self>::downgrade(&spare));
        tokio::spawn(spare.clone().close_later());
        spare
    }

    async fn close_later(mut self: Arc<Self>) {
        loop {
            tokio::time::sleep(SPARE_LIFETIME).await;
            match Arc::try_unwrap(self) {
                Ok(unused) => return unused.pool.close().await,
                Err(used) => self = used,
            }
        }
    }
}
