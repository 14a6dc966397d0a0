//! Runs an optional query beside an open transaction, for facts that the transaction cannot read.

use std::time::Duration;

use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Executor, Pool, raw_sql};
use tokio::sync::Semaphore;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the connections that these queries use in the whole process.
static CONNECTIONS: Semaphore = Semaphore::const_new(4);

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
        let _permit = CONNECTIONS.acquire().await.ok()?;
        let query = || raw_sql(AssertSqlSafe(query.as_str()));
        // Never wait for the pool, whose connections may all be waiting for the caller's lock.
        if let Some(mut pooled) = pool.try_acquire() {
            match pooled.fetch_all(query()).await {
                Ok(rows) => return Some(rows),
                Err(sqlx::Error::Database(_)) => return None,
                Err(_) => pooled.close_on_drop(),
            }
        }
        let mut fresh = pool.connect_options().connect().await.ok()?;
        let rows = fresh.fetch_all(query()).await;
        let _ = fresh.close().await;
        rows.ok()
    };
    let limit = remaining.map_or(TIMEOUT, |left| TIMEOUT.min(left / 4));
    tokio::time::timeout(limit, fetch).await.ok()?
}
