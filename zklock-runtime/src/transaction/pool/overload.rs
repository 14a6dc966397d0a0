//! Keeps an overloaded pool from spending its connections on requests that are about to time out.
//!
//! The pool serves the oldest request first, and under overload that request has almost no time left.
//! It times out while sqlx tests its connection, which closes the connection. The next request then
//! has too little time to open a new one, and so on.
//!
//! Once a request has timed out, a request whose turn comes too late therefore passes that turn on,
//! and joins the back of the queue for the rest of its time. All other requests keep their positions
//! among the application's own queries, and no request gives up early.
//!
//! In sqlx-core 0.9.1, `PoolInner::acquire` has one timeout for the wait, `check_idle_conn` and
//! `connect`. `calls_keep_committing_while_others_exceed_acquire_timeout` in
//! `tests/load/overloaded_pool.rs` creates such an overload.
//!
//! zklock keeps no queue of calls in front of the pool, because the application's own queries would overtake it.

use std::{
    pin::pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use sqlx::{Pool, pool::PoolConnection};
use tokio::time::sleep;

use super::request::{Checkout, Request, has_room};
use crate::{
    background::clock::Tick,
    observe::{Throttle, log},
    sync::Mutex,
    transaction::driver::Driver,
};

/// How long a pool counts as overloaded after a queued request has timed out.
const OVERLOAD_PERIOD: Duration = Duration::from_secs(10);

/// The time that a request needs in addition to twice the [`SetupTime`], to allow for busy threads.
const SLACK: Duration = Duration::from_millis(20);

/// After this many slow lookups of a stored result have found none, calls skip their lookups while an
/// overloaded pool is full.
const MOST_FRUITLESS_LOOKUPS: u32 = 16;

/// What the recent requests have shown about the load on one pool.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    last_timeout: Mutex<Option<Tick>>,
    /// The time to test an idle connection, and the much longer time to open a new one.
    test_time: SetupTime,
    open_time: SetupTime,
    /// The number of slow lookups that have found nothing since the overload began or a lookup succeeded.
    fruitless_lookups: AtomicU32,
    warning: Throttle,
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
    /// the time after which the caller expects `give_up` to complete. `early` is a request that has already started.
    pub(crate) async fn acquire<DB: Driver>(
        &self,
        pool: &Pool<DB>,
        early: Option<Checkout<DB>>,
        limit: Duration,
        give_up: impl Future<Output = ()>,
    ) -> Result<PoolConnection<DB>, Missed> {
        let asked = Tick::now();
        let acquire_timeout = pool.options().get_acquire_timeout();
        // A request that joins the queue again gets a new timer from sqlx, which would double the wait.
        let timed_out = pin!(sleep(acquire_timeout));
        let mut request = early.map_or_else(|| Request::new(pool), Request::unqueued);
        let had_to_queue = request.had_to_queue;
        let mut turn_taken = None;

        let connection = async {
            if request.wait_for_turn().await {
                if self.is_too_late(self.setup_time(pool), asked.elapsed(), limit.min(acquire_timeout)) {
                    request = Request::new(pool);
                    request.wait_for_turn().await;
                }
                turn_taken = Some((Tick::now(), self.setup_time(pool)));
            }
            request.connection().await
        };

        let result = tokio::select! {
            biased;
            connection = connection => connection.map_err(Some),
            () = timed_out => Err(Some(sqlx::Error::PoolTimedOut)),
            () = give_up => Err(None),
        };

        if let Some((turn_taken, setup_time)) = turn_taken {
            setup_time.record(turn_taken.elapsed());
        }
        if had_to_queue && matches!(result, Err(None | Some(sqlx::Error::PoolTimedOut))) {
            self.record_timeout(pool);
        }
        result.map_err(|error| Missed { error, had_to_queue })
    }

    fn record_timeout<DB: Driver>(&self, pool: &Pool<DB>) {
        if !self.is_overloaded() {
            self.fruitless_lookups.store(0, Relaxed);
        }
        *self.last_timeout.lock() = Some(Tick::now());

        if self.warning.try_pass(Tick::now()) {
            let options = pool.options();
            log!(warn: max_connections = options.get_max_connections(), acquire_timeout = ?options.get_acquire_timeout(),
                "calls are timing out in the queue of a full pool. If the service is overloaded, keep the pool's \
                `acquire_timeout` short, and set or lower `max_calls`; this is logged at most once a minute");
        }
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.last_timeout.lock().is_some_and(|timeout| timeout.elapsed() < OVERLOAD_PERIOD)
    }

    /// Returns whether a call that did not get its lock may look up a stored result. If the calls have new
    /// keys, their lookups only take connections from the holders, which makes even more calls fail.
    pub(crate) fn admits_lookup<DB: Driver>(&self, pool: &Pool<DB>) -> bool {
        has_room(pool)
            || !self.is_overloaded()
            || self.fruitless_lookups.load(Relaxed) < MOST_FRUITLESS_LOOKUPS
    }

    /// Records the result of a lookup. A quick one shows that the queue still leaves the holders enough time.
    pub(crate) fn record_lookup(&self, has_found: bool, is_slow: bool) {
        if has_found {
            self.fruitless_lookups.store(0, Relaxed);
        } else if is_slow {
            self.fruitless_lookups.fetch_add(1, Relaxed);
        }
    }

    /// Returns whether a request that has `waited` for its turn would probably exceed its `limit`. A turn
    /// in the first half of the limit is never too late, so that a slow server still gets requests.
    fn is_too_late(&self, setup_time: &SetupTime, waited: Duration, limit: Duration) -> bool {
        self.is_overloaded() && waited > limit / 2 && waited + 2 * setup_time.current() + SLACK > limit
    }

    /// Returns the time that applies to a request whose turn has just come.
    fn setup_time<DB: Driver>(&self, pool: &Pool<DB>) -> &SetupTime {
        if pool.num_idle() > 0 { &self.test_time } else { &self.open_time }
    }
}

/// The longest time that a request has recently needed after its turn, and when that was measured.
#[derive(Debug, Default)]
struct SetupTime(Mutex<Option<(Duration, Tick)>>);

impl SetupTime {
    /// Returns the duration, halved for each second since it was measured.
    fn current(&self) -> Duration {
        let Some((duration, measured)) = *self.0.lock() else { return Duration::ZERO };
        duration.mul_f64(0.5_f64.powf(measured.elapsed().as_secs_f64()))
    }

    /// Records the time of one request. A request that ran out of time counts too, so each such failure
    /// doubles the time that the next request must have left.
    fn record(&self, duration: Duration) {
        if duration > self.current() {
            *self.0.lock() = Some((duration, Tick::now()));
        }
    }
}

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use sqlx::SqlitePool;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(100);

    #[tokio::test]
    async fn slow_logins_do_not_make_a_request_pass_an_idle_connection_on() {
        let empty = SqlitePool::connect_lazy("sqlite::memory:").unwrap();
        let idle = SqlitePool::connect("sqlite::memory:").await.unwrap();
        let overload = Overload::default();
        let is_too_late = |pool, seconds| {
            overload.is_too_late(overload.setup_time(pool), Duration::from_secs(seconds), LIMIT)
        };
        overload.setup_time(&empty).record(Duration::from_hours(24));
        assert!(!is_too_late(&empty, 100), "no request has timed out");
        *overload.last_timeout.lock() = Some(Tick::now());
        assert_eq!([50, 51, 100].map(|seconds| is_too_late(&empty, seconds)), [false, true, true]);
        assert_eq!([50, 99, 100].map(|seconds| is_too_late(&idle, seconds)), [false, false, true]);
    }
}
