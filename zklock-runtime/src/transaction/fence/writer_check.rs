//! Checks for open writers on a second connection, for a call whose own connection zklock cannot use.
//!
//! Each call that waits for a writer occupies a server connection. Behind a pooler, these calls can occupy all of
//! them, and none could then see the writer end. On PostgreSQL, the connection that finds a writer therefore stays
//! *pinned* in a transaction. The waiting calls of a pool share that connection, and the last of them releases it.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};

use super::{row_check::end_implicit_transaction, row_wait::RowWait};
use crate::{
    boxed::{BoxFuture, boxed},
    error::code::is_interruption,
    transaction::{
        driver::Database,
        fence_row::Row,
        pool::{
            second_connection::{self, IfPoolIsFull, SecondConnection},
            state::{CheckRequest, PoolState},
        },
    },
};

/// The time limit for a check that the call cannot do without.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a pinned connection keeps its place in the pool. The writer's request may need that place.
const TIME_IN_POOL: Duration = Duration::from_millis(100);

/// The checks of one call. Each returns whether the rows are free, or `None` if no second connection has replied.
pub(crate) struct WriterCheck<DB: Database> {
    pool: Pool<DB>,
    state: Arc<PoolState>,
    rows: Arc<[Row]>,
    /// Keeps the connection pinned after the call has found a writer.
    pinned: Option<mpsc::Sender<CheckRequest>>,
}

impl<DB: Database> WriterCheck<DB> {
    pub(crate) fn new(pool: Pool<DB>, state: Arc<PoolState>, rows: &[Row]) -> Self {
        Self { pool, state, rows: rows.into(), pinned: None }
    }

    /// Makes the check of a call that knows of no writer. `limit` applies to each connection that it tries.
    pub(crate) async fn first(&mut self, limit: Duration) -> Option<sqlx::Result<bool>> {
        // The checks of a whole service must not queue for one connection, unless they get no other.
        let idle = self.find_pinned().filter(|pinned| pinned.capacity() > 0);
        let has_tried_pinned = idle.is_some();
        if let Some(pinned) = idle
            && let Ok(Some(are_free)) = timeout(limit, self.ask(pinned, RowWait::AGAIN.limit)).await
        {
            return Some(Ok(are_free));
        }

        let state = self.state.clone();
        let are_free = state.writer_checks.try_within(limit, self.borrow_and_check()).await;
        if are_free.is_some() || has_tried_pinned {
            return are_free;
        }

        let pinned = self.find_pinned()?;
        timeout(limit, self.ask(pinned, RowWait::AGAIN.limit)).await.ok()?.map(Ok)
    }

    /// Makes a further check, after the call has found a writer.
    pub(crate) async fn again(&mut self) -> Option<sqlx::Result<bool>> {
        if let Some(pinned) = self.find_pinned()
            && let Some(are_free) = timeout(REPLY_TIMEOUT, self.ask(pinned, Duration::ZERO)).await.ok()?
        {
            return Some(Ok(are_free));
        }
        timeout(REPLY_TIMEOUT, self.borrow_and_check()).await.ok()?
    }

    fn find_pinned(&self) -> Option<mpsc::Sender<CheckRequest>> {
        upgrade(self.state.pinned_checks.lock().as_ref())
    }

    /// Checks the rows on the pinned connection, which waits for up to `limit` for them.
    async fn ask(&mut self, pinned: mpsc::Sender<CheckRequest>, limit: Duration) -> Option<bool> {
        let (are_free, reply) = oneshot::channel();
        pinned.send(CheckRequest { rows: self.rows.clone(), limit, are_free }).await.ok()?;

        let are_free = reply.await.ok()?;
        if !are_free {
            self.pinned = Some(pinned);
        }
        Some(are_free)
    }

    async fn borrow_and_check(&mut self) -> Option<sqlx::Result<bool>> {
        let work = checker::<DB>(self.rows.clone());

        // An idle connection adds nothing to the server's connections, so it need not wait for its turn among the
        // second connections of the process.
        let (are_free, connection) = if let Some(idle) = self.pool.try_acquire()
            && let Ok(checked) = second_connection::run_on(idle, &work).await
        {
            checked?
        } else {
            second_connection::run_and_keep(&self.pool, IfPoolIsFull::Connect, None, &work).await?
        };

        if DB::PINS && matches!(are_free, Ok(false)) {
            self.share(connection);
        } else {
            release(connection).await;
        }
        Some(are_free)
    }

    /// Makes `connection` the pinned connection of the pool, unless another call has been faster.
    fn share(&mut self, connection: SecondConnection<DB>) {
        let (sender, requests) = mpsc::channel(1);
        // If `sender` is dropped unused, the task releases its connection at once.
        tokio::spawn(boxed(serve(connection, requests)));

        let mut shared = self.state.pinned_checks.lock();
        let pinned = upgrade(shared.as_ref()).unwrap_or(sender);
        *shared = Some(pinned.downgrade());
        self.pinned = Some(pinned);
    }
}

fn upgrade(pinned: Option<&mpsc::WeakSender<CheckRequest>>) -> Option<mpsc::Sender<CheckRequest>> {
    pinned?.upgrade().filter(|pinned| !pinned.is_closed())
}

/// Whether the rows are free. The inner error is an interruption, after which the connection is still usable.
type Checked = sqlx::Result<sqlx::Result<bool>>;

/// Returns the check of `rows` for a connection that is not pinned yet.
fn checker<DB: Database>(
    rows: Arc<[Row]>,
) -> impl for<'c> Fn(&'c mut DB::Connection) -> BoxFuture<'c, Checked> {
    move |connection| Box::pin(check::<DB>(connection, rows.clone(), RowWait::AGAIN.limit, false))
}

async fn check<DB: Database>(
    connection: &mut DB::Connection,
    rows: Arc<[Row]>,
    limit: Duration,
    is_pinned: bool,
) -> Checked {
    let rows = Vec::from_iter(&*rows);
    let are_free = match DB::await_writers_and_pin(connection, &rows, limit, is_pinned).await {
        Err(error) if DB::is_forbidden(&error) => Ok(true),
        Err(error) if !is_interruption(&error) => return Err(error),
        are_free => are_free,
    };
    end_implicit_transaction::<DB>(connection).await.map(|()| are_free)
}

/// Runs the checks on a pinned `connection`, until it fails or no call needs it any more.
async fn serve<DB: Database>(
    mut connection: SecondConnection<DB>,
    mut requests: mpsc::Receiver<CheckRequest>,
) {
    let leaves_pool = Instant::now() + TIME_IN_POOL;

    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            () = sleep_until(leaves_pool), if connection.is_pooled() => {
                connection.leave_pool();
                continue;
            }
        };
        let Some(CheckRequest { rows, limit, are_free }) = request else { return release(connection).await };

        let checked = async { check::<DB>(connection.get()?, rows, limit, true).await };
        let Ok(Ok(checked)) = timeout(REPLY_TIMEOUT, checked).await else { return };
        // An interrupted check counts as blocked, so that the call asks again.
        let _ = are_free.send(checked.unwrap_or(false));
    }
}

async fn release<DB: Database>(mut connection: SecondConnection<DB>) {
    let unpin = async {
        DB::unpin(connection.get()?).await?;
        // A pooler would discard its server connection if the client left before the reply.
        if connection.is_pooled() { Ok(()) } else { sqlx::Connection::flush(connection.get()?).await }
    };
    if let Ok(Ok(())) = timeout(REPLY_TIMEOUT, unpin).await {
        connection.give_back().await;
    }
}
