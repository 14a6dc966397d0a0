//! Looks up the stored result for a call with an idempotency key (`once`) that did not get its
//! lock.
//!
//! Many retries of a request that has already succeeded can compete for the lock until some of them
//! time out. These retries can read the stored result without the lock, because a committed record
//! never changes.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{runtime::Handle, time::timeout};

use super::{Once, Record};
use crate::transaction::{database::Database, fence::Fence, tables::Needs};

/// The time limit for getting a connection, and again for the query.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the record of `once` if an earlier call with its key has finished. Returns `None` if
/// there is no such record, or if the database fails or does not respond within `time_limit`.
pub(crate) async fn finished_record<DB: Database>(
    pool: Pool<DB>,
    fence: Arc<Fence>,
    once: Arc<Once>,
    time_limit: Duration,
) -> Option<Record> {
    // The query runs as a task of its own. If it were cancelled with its caller, the connection
    // could return to the pool with an open transaction.
    let task = Handle::try_current().ok()?.spawn(async move {
        let mut connection = timeout(STEP_TIMEOUT, pool.acquire()).await.ok()?.ok()?;
        let read = async {
            let names =
                fence.tables.locate(&mut *connection, &pool, Needs { fence: false, once: true }).await?;
            DB::read_committed(&mut connection, &names.once, &once).await
        };
        if let Ok(Ok(record)) = timeout(STEP_TIMEOUT, read).await {
            return record;
        }
        // The query failed or timed out, so close the connection in case a transaction is still
        // open on it. SQLite is exempt: it opens no transaction here, and closing could destroy an
        // in-memory database.
        if !DB::IN_PROCESS {
            connection.close_on_drop();
        }
        None
    });
    let record = timeout(time_limit, task).await.ok()?.ok()??;
    // On MySQL, DDL in the user's function commits the record early. A record without a result may
    // then belong to a call that is still running.
    let is_finished = record.answer.is_some() || !DB::COMMITS_BY_DDL;
    (is_finished && !record.is_expired).then_some(record)
}
