//! Lets a waiting call check its fence rows on a pooled connection, before the call has begun its own
//! transaction.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{runtime::Handle, sync::oneshot::Sender, time::timeout};
use uuid::Uuid;

use crate::{
    boxed::BoxFuture,
    hold::Hold,
    transaction::{
        driver::{
            Database,
            row_locks::{Waiter, Writers},
        },
        fence_row::Row,
        pool::{
            self,
            run_to_completion::RunToCompletion,
            second_connection::{self, IfPoolIsFull},
            state::{PoolState, PoolStates},
        },
    },
};

/// How long a check waits for a connection. The call has a grant or a deadline, and can check again later.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a check waits for the server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How many rows of a list [`last_writer`] reads. Each row takes a round trip.
const MOST_WRITERS: usize = 8;

/// What a check has found out about the fence rows of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowStatus {
    /// No other transaction has locked any of the rows.
    Free,
    /// Another transaction still had a row locked when the check ended.
    Locked,
    /// The call had no time for the check, or got no working connection.
    Unknown,
}

impl RowStatus {
    /// Returns the status after a check to which the server has replied.
    pub(crate) fn from_reply(are_free: bool) -> Self {
        if are_free { Self::Free } else { Self::Locked }
    }
}

/// Waits for up to `limit` until no other transaction has a fence row of `hold`. The call need not hold its lock.
pub(crate) async fn wait_until_free<DB: Database>(
    pool: &Pool<DB>,
    states: &PoolStates,
    hold: &Arc<Hold>,
    limit: Duration,
) -> RowStatus {
    let rows = rows(hold, &states.of(pool));
    let is_shared = hold.kind().is_shared();

    let reply = on_connection(pool, move |connection| {
        Box::pin(async move { check::<DB>(connection, &rows, is_shared, limit).await })
    });
    reply.await.map_or(RowStatus::Unknown, |writers| RowStatus::from_reply(writers != Writers::Open))
}

/// Returns the fence rows for which a call under `hold` waits. A reader inside a writer does not wait, because
/// that writer's own transaction may have locked the row.
pub(crate) fn rows(hold: &Arc<Hold>, state: &PoolState) -> Vec<Row> {
    let table = state.tables.names().fence;
    let parts =
        hold.parts().iter().filter(|part| !part.kind().is_shared() || part.granted_kind().is_shared());
    parts.map(|part| Row::new(part, Uuid::nil(), table.clone())).collect()
}

/// Does the work of [`wait_until_free`] on a connection that has no open transaction.
pub(crate) async fn check<DB: Database>(
    connection: &mut DB::Connection,
    rows: &[Row],
    is_shared: bool,
    limit: Duration,
) -> sqlx::Result<Writers> {
    let rows = Vec::from_iter(rows);
    let waiter = if is_shared { Waiter::Reader } else { Waiter::Writer };
    let writers = match DB::await_writers(connection, &rows, limit, waiter).await {
        // The next attempt of a fenced call creates a missing table, or reports the error.
        Err(sqlx::Error::Database(_)) if !is_shared => Writers::Ended,
        writers => writers?,
    };

    end_implicit_transaction::<DB>(connection).await.map(|()| writers)
}

/// Runs [`last_writer`] on a connection of `pool`. `may_connect` allows a connection outside a full pool.
pub(crate) async fn last_writer_beside<DB: Database>(
    pool: &Pool<DB>,
    rows: Vec<Row>,
    may_connect: bool,
) -> Option<Vec<u8>> {
    let pool = pool.clone();
    let rows = Arc::new(rows);
    let if_full = if may_connect { IfPoolIsFull::Connect } else { IfPoolIsFull::GiveUp };

    let read = |reply: Sender<_>| async move {
        let read = second_connection::run(&pool, if_full, Some(8 * REPLY_TIMEOUT), move |connection| {
            let rows = rows.clone();
            Box::pin(async move {
                let writer = match last_writer::<DB>(connection, &rows).await {
                    Err(sqlx::Error::Database(_)) => None,
                    writer => Some(writer?),
                };
                end_implicit_transaction::<DB>(connection).await.map(|()| writer)
            })
        });
        drop(reply.send(read.await.flatten()));
    };

    // A slow read goes on without its caller, because cancelling it would close its connection.
    timeout(REPLY_TIMEOUT / 4, RunToCompletion::new(Handle::try_current().ok()?, read)).await.ok()??
}

/// Returns a value that changes when a transaction commits one of `rows`.
pub(crate) async fn last_writer<DB: Database>(
    connection: &mut DB::Connection,
    rows: &[Row],
) -> sqlx::Result<Vec<u8>> {
    let mut writers = Vec::new();
    for row in &rows[..rows.len().min(MOST_WRITERS)] {
        if let Some(stored) = DB::read_row(connection, &row.table, &row.key).await? {
            writers.extend(stored.writer);
        }
    }
    Ok(writers)
}

/// With `autocommit = 0`, every read begins a transaction on MySQL.
pub(crate) async fn end_implicit_transaction<DB: Database>(
    connection: &mut DB::Connection,
) -> sqlx::Result<()> {
    if DB::CHECK_KEEPS_LOCKS { DB::roll_back(connection).await } else { Ok(()) }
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
