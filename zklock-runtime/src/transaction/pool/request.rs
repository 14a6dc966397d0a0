//! A request to a pool, which its caller can abandon without wasting a connection.
//!
//! A request first waits in the pool's queue. When its turn comes, sqlx tests an idle connection or
//! opens a new one. Dropping sqlx's future costs nothing before that turn, but closes the connection
//! afterwards. An abandoned request is therefore dropped only while it is queued. If it stayed in the
//! queue, it would later occupy a connection for two round trips, and enough such requests would
//! leave no connection for real work.
//!
//! sqlx does not report the turn, but it wakes a queued request only for its turn or for an error.
//! A wrong guess in this module costs at most one connection or those round trips.
//!
//! In sqlx-core 0.9.1, the queue is the semaphore in `PoolInner::acquire_permit`, and
//! `PoolInner::acquire` owns the connection while it tests it.
//! `rejected_and_cancelled_calls_leave_no_request_in_the_pool` in
//! `tests/load/overload/full_pool.rs` tests this.

use std::{
    future::ready,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use sqlx::{Pool, pool::PoolConnection};
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot::Sender},
    task::coop::unconstrained,
};

use super::run_to_completion::RunToCompletion;
use crate::{
    boxed::{BoxFuture, boxed, outlined},
    transaction::driver::Driver,
};

/// How long an abandoned request may go on testing or opening its connection.
const LINGER: Duration = Duration::from_secs(1);

/// A future that takes a connection from a pool.
pub(crate) type Checkout<DB> = BoxFuture<'static, sqlx::Result<PoolConnection<DB>>>;

/// Takes a connection from `pool`. This needs a Tokio runtime.
pub(crate) async fn acquire<DB: Driver>(pool: &Pool<DB>) -> sqlx::Result<PoolConnection<DB>> {
    Request::new(pool).connection().await
}

/// Returns whether the pool has an idle connection, or may open another one.
pub(crate) fn has_room<DB: Driver>(pool: &Pool<DB>) -> bool {
    pool.num_idle() > 0 || pool.size() < pool.options().get_max_connections()
}

/// A request that has been sent to a pool.
pub(super) struct Request<DB: Driver> {
    future: Checkout<DB>,
    /// The waker of a queued request, whose `future` is not polled before its turn.
    turn: Option<Arc<Turn>>,
    /// Whether the request found all connections in use.
    pub(super) had_to_queue: bool,
}

impl<DB: Driver> Request<DB> {
    pub(super) fn new(pool: &Pool<DB>) -> Self {
        let mut future = outlined(pool.acquire());
        let turn = Arc::<Turn>::default();
        let waker = Waker::from(turn.clone());

        // Room in the pool may be reserved for an earlier request whose task has not run yet. This
        // request has got the room only if its first poll changes the pool's counts.
        let counts = || (pool.num_idle(), pool.size());
        let had_room = has_room(pool);
        let before = counts();

        // If the task has used up its budget, Tokio would wake the request before it has joined the queue.
        let first_poll = pin!(unconstrained(&mut future)).poll(&mut Context::from_waker(&waker));
        if let Poll::Ready(result) = first_poll {
            return Self { future: boxed(ready(result)), turn: None, had_to_queue: false };
        }

        let had_to_queue = !had_room || counts() == before;
        // On SQLite, a wrong guess could destroy an in-memory database, and a test needs no round trip.
        Self { future, turn: (had_to_queue && !DB::IN_PROCESS).then_some(turn), had_to_queue }
    }

    /// Returns the connection. If this future is dropped after the turn, the request goes on for up to
    /// [`LINGER`], and returns the connection to the pool.
    pub(super) async fn connection(self) -> sqlx::Result<PoolConnection<DB>> {
        if let Some(turn) = self.turn {
            turn.0.notified().await;
        }

        let mut future = self.future;
        let work = |mut reply: Sender<_>| async move {
            tokio::select! {
                biased;
                connection = &mut future => drop(reply.send(connection)),
                () = reply.closed() => drop(tokio::time::timeout(LINGER, future).await),
            }
        };
        RunToCompletion::new(Handle::current(), work).await.unwrap_or(Err(sqlx::Error::PoolClosed))
    }
}

/// The waker of a queued request.
#[derive(Default)]
struct Turn(Notify);

impl Wake for Turn {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
