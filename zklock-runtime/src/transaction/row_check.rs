//! Lets a waiting call check its fence rows on a pooled connection, before the call has begun its own
//! transaction.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{runtime::Handle, sync::oneshot::Sender, time::timeout};
use uuid::Uuid;

use super::{BoxFuture, Database, PoolStates, fence::Row, pool, run_to_completion::RunToCompletion};
use crate::hold::Hold;

/// How long a check waits for a connection. The call has a grant or a deadline, and can check again later.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a check waits for the server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns `false` if another transaction still has a fence row of `hold` after `limit`, or if the check
/// has failed. The call need not hold its lock.
pub(crate) async fn are_free<DB: Database>(
    pool: &Pool<DB>,
    states: &PoolStates,
    hold: &Arc<Hold>,
    limit: Duration,
) -> bool {
    let table = states.of(pool).tables.names().fence;
    let rows: Vec<_> = hold.parts().iter().map(|part| Row::new(part, Uuid::nil(), table.clone())).collect();
    let are_free = on_connection(pool, move |connection| {
        Box::pin(async move {
            let are_free = match DB::are_free(connection, &Vec::from_iter(&rows), limit).await {
                // The call's next attempt creates a missing table, or reports the error.
                Err(sqlx::Error::Database(_)) => true,
                are_free => are_free?,
            };
            // With `autocommit = 0`, the check has begun a transaction on MySQL.
            if DB::CHECK_KEEPS_LOCKS {
                DB::plain_rollback(connection).await?;
            }
            Ok(are_free)
        })
    });
    are_free.await.unwrap_or(false)
}

/// Returns the limit of the pool's connections on each wait at a row, if it can be read in time.
pub(crate) async fn lock_timeout<DB: Database>(pool: &Pool<DB>) -> Option<Duration> {
    if DB::ONE_WRITER {
        return Some(Duration::MAX);
    }
    on_connection(pool, |connection| Box::pin(DB::lock_timeout(connection))).await
}

/// Runs `check` to its end even if the caller is dropped, and closes the connection if the check fails.
async fn on_connection<DB: Database, T: Send + 'static>(
    pool: &Pool<DB>,
    check: impl FnOnce(&mut DB::Connection) -> BoxFuture<'_, sqlx::Result<T>> + Send + 'static,
) -> Option<T> {
    let runtime = Handle::try_current().ok()?;
    let mut connection = timeout(CONNECTION_TIMEOUT, pool::acquire(pool)).await.ok()?.ok()?;
    let run = |reply: Sender<T>| async move {
        match timeout(REPLY_TIMEOUT, check(&mut connection)).await {
            Ok(Ok(result)) => drop(reply.send(result)),
            Ok(Err(_)) | Err(_) => connection.close_on_drop(),
        }
    };
    RunToCompletion::new(runtime, run).await
}
