//! Takes a connection for a call that already holds its lock, and finds the cause if there is none.
//!
//! The pool serves the oldest request first. If the wait for a connection counted against the body's
//! `timeout`, an overloaded pool would give each connection to a call that has no time left, and
//! nothing would commit. A call therefore waits for at most its `timeout`, which then starts again. If its `wait`
//! allows more, the call gives its lock back in time, and waits without it.

use std::{io, sync::Arc, time::Duration};

use sqlx::{ConnectOptions, Pool, pool::PoolConnection};
use tokio::{sync::OnceCell, time::sleep};

use super::request::{Checkout, Request, has_room};
use crate::{
    background::clock::Tick,
    boxed::{boxed, outlined},
    error::{Cause, Error, LostReason},
    hold::Hold,
    sync::Mutex,
    transaction::{driver::Database, limits},
};

/// The time limit for the test connection that checks whether the database is reachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the result of that check is shared by all calls on the pool.
const PROBE_LIFETIME: Duration = Duration::from_secs(1);
/// A shorter wait for a connection or a fence row does not restart the `timeout`.
pub(crate) const NEGLIGIBLE_WAIT: Duration = Duration::from_millis(5);

/// What is known about the failures of a pool to supply a connection.
#[derive(Debug, Default)]
pub(crate) struct Shortage {
    probe: Mutex<Option<Probe>>,
}

/// A test connection, and the time until which its outcome is valid.
#[derive(Debug)]
struct Probe {
    outcome: Arc<OnceCell<Result<(), Cause>>>,
    until: Tick,
}

impl Shortage {
    /// Waits for a connection from `pool`, for a transaction under the lock `hold`. `early` is a request that the call
    /// has made before its grant.
    pub(crate) async fn connection<DB: Database>(
        &self,
        pool: &Pool<DB>,
        hold: &Arc<Hold>,
        early: Option<Checkout<DB>>,
    ) -> Result<PoolConnection<DB>, Error> {
        let asked = Tick::now();
        let timeout = hold.remaining();

        let (had_to_queue, checkout) = if let Some(early) = early {
            (!has_room(pool), early)
        } else {
            let request = Request::new(pool);
            (request.had_to_queue, boxed(request.connection()))
        };

        let (loss, error) = tokio::select! {
            biased;
            connected = checkout => match connected {
                Ok(connection) if asked.elapsed() < NEGLIGIBLE_WAIT => return Ok(connection),
                // The wait for the connection does not count against the lock's `timeout`.
                Ok(connection) => match hold.restart(timeout) {
                    Ok(()) => return Ok(connection),
                    Err(reason) => (Some(reason), None),
                },
                Err(error) => (None, Some(error)),
            },
            reason = limits::over(hold) => (Some(reason), None),
        };

        if let Some(reason) = loss.filter(|reason| *reason != LostReason::Overrun) {
            return Err(hold.error(reason));
        }
        let source = self.explain(pool, error, asked.elapsed(), had_to_queue).await;
        Err(Error::database(hold.path().clone(), source))
    }

    /// Completes shortly before the `timeout` of `hold`, if `pool` is then full although its database is reachable.
    /// In an outage, the call should fail at its `timeout` instead of waiting on.
    pub(crate) async fn stays_full<DB: Database>(&self, pool: &Pool<DB>, hold: &Hold) {
        if let Some(remaining) = hold.remaining() {
            sleep(remaining / 4 * 3).await;
            if !has_room(pool) && boxed(self.probe(pool)).await.is_ok() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Waits for up to `limit` for a connection, for a call that has given its lock back.
    pub(crate) async fn connection_within<DB: Database>(
        &self,
        pool: &Pool<DB>,
        limit: Duration,
    ) -> Result<PoolConnection<DB>, Cause> {
        let error = match tokio::time::timeout(limit, Request::new(pool).connection()).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        Err(self.explain(pool, error, limit, true).await)
    }

    /// Returns the reason why a request got no connection. `error` is `None` if the call has stopped waiting.
    async fn explain<DB: Database>(
        &self,
        pool: &Pool<DB>,
        error: Option<sqlx::Error>,
        waited: Duration,
        had_to_queue: bool,
    ) -> Cause {
        if matches!(error, None | Some(sqlx::Error::PoolTimedOut))
            && let Err(unreachable) = self.probe(pool).await
        {
            return unreachable;
        }
        error.map_or_else(|| no_connection(pool, waited, had_to_queue), Cause::new)
    }

    /// Finds out whether the database accepts connections. The pool does not show that: while the
    /// database is down, it keeps retrying and only reports a timeout.
    async fn probe<DB: Database>(&self, pool: &Pool<DB>) -> Result<(), Cause> {
        if DB::IN_PROCESS {
            return Ok(());
        }

        let outcome = {
            let mut latest = self.probe.lock();
            let now = Tick::now();
            latest.take_if(|probe| probe.until <= now);
            let new = || Probe { outcome: Arc::default(), until: now + PROBE_LIFETIME };
            latest.get_or_insert_with(new).outcome.clone()
        };

        let connect = || async {
            let silent = || {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the database did not respond to a connection attempt in time; it is overloaded or \
                     unreachable, or its address has a host name and DNS does not answer",
                )
            };
            let connected =
                tokio::time::timeout(PROBE_TIMEOUT, outlined(pool.connect_options().connect())).await;
            connected.unwrap_or_else(|_| Err(sqlx::Error::Io(silent()))).map(drop).map_err(Cause::new)
        };
        outcome.get_or_init(connect).await.clone()
    }
}

/// Describes a wait that ended without a connection, although the database accepts new ones.
fn no_connection<DB: Database>(pool: &Pool<DB>, waited: Duration, had_to_queue: bool) -> Cause {
    Cause::new(if had_to_queue {
        format!(
            "the pool had no free connection for {waited:.1?}, so the transaction did not start. Its {} \
             connections were in use; retry later",
            pool.options().get_max_connections()
        )
    } else {
        format!(
            "a connection of the pool did not respond for {waited:.1?}, as can happen after a failover; \
             retry the call, which will use another connection"
        )
    })
}

#[cfg(all(test, feature = "postgres"))]
mod tests {
    use sqlx::PgPool;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn concurrent_calls_share_one_probe() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pool =
            PgPool::connect_lazy(&format!("postgres://app@{}/shop", server.local_addr().unwrap())).unwrap();
        let shortage = Shortage::default();
        let probe = || shortage.probe(&pool);
        let (one, two, three) = tokio::join!(probe(), probe(), probe());
        let causes = [one, two, three].map(Result::unwrap_err);
        assert!(causes.iter().all(|cause| std::ptr::addr_eq(cause.inner(), causes[0].inner())));
    }
}
