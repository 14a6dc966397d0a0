//! Keeps an overloaded pool from spending its connections on requests that are about to time out.
//!
//! The pool serves the oldest request first, and under overload that request has almost no time left.
//! It times out while sqlx tests its connection, which closes the connection. The next request then
//! has too little time to open a new one, and so on.
//!
//! Once a request has timed out, a request whose turn comes too late therefore passes that turn on,
//! and joins the back of the queue for the rest of its time. All other requests keep their positions
//! among the application's own queries, and no request gives up early.

use std::{pin::pin, time::Duration};

use sqlx::{Pool, pool::PoolConnection};
use tokio::time::sleep;

use super::request::Request;
use crate::{background::clock::Tick, sync::Mutex, transaction::driver::Driver};

/// How long a pool counts as overloaded after a queued request has timed out.
const OVERLOAD_PERIOD: Duration = Duration::from_secs(10);

/// The time that a request needs in addition to twice the [`SetupTime`], to allow for busy threads.
const SLACK: Duration = Duration::from_millis(20);

/// What the recent requests have shown about the load on one pool.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    last_timeout: Mutex<Option<Tick>>,
    setup_time: Mutex<Option<SetupTime>>,
    /// Under overload, only the holder of this mutex may queue for optional work.
    optional_work: tokio::sync::Mutex<()>,
}

/// The reason why a request got no connection.
pub(crate) struct Missed {
    /// The pool's error, or `None` if the caller has stopped waiting.
    pub(crate) error: Option<sqlx::Error>,
    /// Whether the request found all connections in use.
    pub(super) had_to_queue: bool,
}

impl Overload {
    /// Waits for a connection until the pool's `acquire_timeout` passes or `give_up` completes. `limit` is
    /// the time after which the caller expects `give_up` to complete.
    pub(crate) async fn acquire<DB: Driver>(
        &self,
        pool: &Pool<DB>,
        limit: Duration,
        give_up: impl Future<Output = ()>,
    ) -> Result<PoolConnection<DB>, Missed> {
        let (asked, acquire_timeout) = (Tick::now(), pool.options().get_acquire_timeout());
        // A request that joins the queue again gets a new timer from sqlx, which would double the wait.
        let timed_out = pin!(sleep(acquire_timeout));
        let mut request = Request::new(pool);
        let (had_to_queue, mut turn_taken) = (request.had_to_queue, None);
        let connection = async {
            if request.wait_for_turn().await {
                if self.is_too_late(asked.elapsed(), limit.min(acquire_timeout)) {
                    request = Request::new(pool);
                    request.wait_for_turn().await;
                }
                turn_taken = Some(Tick::now());
            }
            request.connection().await
        };
        let result = tokio::select! {
            biased;
            connection = connection => connection.map_err(Some),
            () = timed_out => Err(Some(sqlx::Error::PoolTimedOut)),
            () = give_up => Err(None),
        };
        if let Some(turn_taken) = turn_taken {
            self.record_setup(turn_taken.elapsed());
        }
        if had_to_queue && matches!(result, Err(None | Some(sqlx::Error::PoolTimedOut))) {
            *self.last_timeout.lock() = Some(Tick::now());
        }
        result.map_err(|error| Missed { error, had_to_queue })
    }

    /// Waits for up to `limit` for a connection that the caller can do without. Under overload, such
    /// requests queue one at a time, because they could otherwise crowd out the holders of locks.
    pub(crate) async fn acquire_optional<DB: Driver>(
        &self,
        pool: &Pool<DB>,
        limit: Duration,
    ) -> Option<PoolConnection<DB>> {
        let until = Tick::now() + limit;
        let mut _permit = None;
        if self.is_overloaded() {
            // The oldest waiter gets the mutex, and must still have time to use it.
            _permit = Some(tokio::time::timeout(limit / 2, self.optional_work.lock()).await.ok()?);
        }
        self.acquire(pool, until.remaining(), sleep(until.remaining())).await.ok()
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.last_timeout.lock().is_some_and(|timeout| timeout.elapsed() < OVERLOAD_PERIOD)
    }

    /// Returns whether a request that has `waited` for its turn would probably exceed its `limit`. A turn
    /// in the first half of the limit is never too late, so that a slow server still gets requests.
    fn is_too_late(&self, waited: Duration, limit: Duration) -> bool {
        let needed = 2 * self.setup_time.lock().map_or(Duration::ZERO, SetupTime::current) + SLACK;
        self.is_overloaded() && waited > limit / 2 && waited + needed > limit
    }

    /// Records how long a request took after its turn. A request that ran out of time counts too, so each
    /// such failure doubles the time that the next request must have left.
    fn record_setup(&self, duration: Duration) {
        let mut longest = self.setup_time.lock();
        if longest.is_none_or(|longest| longest.current() < duration) {
            *longest = Some(SetupTime { duration, measured: Tick::now() });
        }
    }
}

/// The longest time that the pool has recently needed to test or open a connection.
#[derive(Clone, Copy, Debug)]
struct SetupTime {
    duration: Duration,
    measured: Tick,
}

impl SetupTime {
    /// Returns the duration, halved for each second since it was measured.
    fn current(self) -> Duration {
        self.duration.mul_f64(0.5_f64.powf(self.measured.elapsed().as_secs_f64()))
    }
}
