//! Looks up the stored result for a call with an idempotency key (`once`) that did not get its
//! lock.
//!
//! Many retries of a request that has already succeeded can compete for the lock until some of them
//! time out. These retries can read the stored result without the lock, because a committed record
//! never changes.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{runtime::Handle, time::timeout};

use super::{UNFINISHED, record::may_be_leftover};
use crate::{
    observe::SharedSpan,
    transaction::{
        driver::{Database, records::Record},
        limits::RESTORE_TIMEOUT,
        once_key::Once,
        pool::{self, state::PoolStates, tables::Needs},
    },
};

/// The time limit for getting a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the record of `once` if an earlier call with its key has finished. Returns `None` if
/// there is no such record, if the pool is too busy, or if the database fails or does not respond
/// within `time_limit`.
pub(crate) async fn finished_record<DB: Database>(
    pool: Pool<DB>,
    states: &PoolStates,
    once: Arc<Once>,
    time_limit: Duration,
) -> Option<Record> {
    let state = states.of(&pool);
    // Most calls of an overload have new keys, so their lookups would only take connections from the holders.
    if state.calls.has_parked_calls() && !pool::has_room(&pool) {
        return None;
    }

    // The query runs as a task of its own. If it were cancelled with its caller, the connection
    // could return to the pool with an open transaction.
    let task = Handle::try_current().ok()?.spawn(SharedSpan::current().boxed(async move {
        let mut connection = timeout(CONNECTION_TIMEOUT, pool::acquire(&pool)).await.ok()?.ok()?;

        let read = async {
            let names =
                state.tables.locate::<DB>(&mut *connection, Needs { fence: false, once: true }).await?;
            DB::read_committed(&mut connection, &names.once, &once).await
        };
        if let Ok(Ok(record)) = timeout(RESTORE_TIMEOUT, read).await {
            return record.filter(|record| !may_be_leftover(record, &once));
        }

        // The query failed or timed out, so close the connection in case a transaction is still
        // open on it. SQLite is exempt: it opens no transaction here, and closing could destroy an
        // in-memory database.
        if !DB::IN_PROCESS {
            connection.close_on_drop();
        }
        None
    }));

    timeout(time_limit, task).await.ok()?.ok()?.filter(is_finished)
}

pub(crate) fn is_finished(record: &Record) -> bool {
    record.answer.as_deref() != Some(UNFINISHED) && !record.is_expired
}
