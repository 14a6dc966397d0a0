//! Takes a connection for a call that already holds its lock, and sheds load if the pool is
//! overloaded.
//!
//! The pool serves the oldest request first. If the wait for a connection counted against the body's
//! `timeout`, an overloaded pool would give each connection to a call that has no time left, and
//! nothing would commit. A call therefore waits for at most its `timeout`, which then starts again.
//!
//! A call that waits in vain shows that calls with the same or a shorter limit would fail too. Those
//! calls then give up early. That failure shows nothing about calls that may wait longer.

use std::{io, pin::pin, sync::Arc, time::Duration};

use sqlx::{ConnectOptions, Pool, pool::PoolConnection};
use tokio::{
    runtime::Handle,
    sync::{OnceCell, oneshot::Sender},
    time::sleep,
};

use super::run_to_completion::RunToCompletion;
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::{Cause, Error, LostReason, code::is_connection_limit},
    hold::Hold,
    sync::Mutex,
    transaction::{driver::Database, limits},
};

/// How long a pending `pool.acquire()` is kept running after its caller has gone away.
const LINGER: Duration = Duration::from_secs(1);
/// The time limit for the test connection that checks whether the database is reachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the result of that check is shared by all calls on the pool.
const PROBE_LIFETIME: Duration = Duration::from_secs(1);
/// While a pool is known to be overloaded, a call waits for only this fraction of its `timeout`.
const OVERLOAD_DIVISOR: u32 = 10;
/// A shorter wait for a connection or a fence row does not restart the `timeout`.
pub(crate) const NEGLIGIBLE_WAIT: Duration = Duration::from_millis(5);

/// The latest failure of a pool to supply a connection.
#[derive(Debug, Default)]
pub(crate) struct Shortage(Mutex<Option<Failure>>);

#[derive(Debug)]
struct Failure {
    until: Tick,
    /// The highest limit on the wait among the calls that found all connections in use.
    patience: Duration,
    probe: Arc<OnceCell<Probe>>,
}

/// The outcome of opening a test connection.
#[derive(Clone, Debug)]
enum Probe {
    Connected,
    /// The server or the account has reached its limit of connections.
    Full(Cause),
    Failed(Cause),
}

impl Shortage {
    /// Waits for a connection from `pool`, for a transaction under the lock `hold`.
    pub(crate) async fn connection<DB: Database>(
        &self,
        pool: &Pool<DB>,
        hold: &Arc<Hold>,
    ) -> Result<PoolConnection<DB>, Error> {
        let (asked, timeout) = (Tick::now(), hold.remaining());
        let patience = timeout.unwrap_or(Duration::MAX).min(pool.options().get_acquire_timeout());
        let short_wait =
            timeout.filter(|_| self.is_overloaded(patience)).map(|timeout| timeout / OVERLOAD_DIVISOR);
        let (had_room, mut is_shed) = (has_room(pool), false);
        let pool_error = tokio::select! {
            biased;
            connection = acquire(pool) => match connection {
                Ok(connection) if asked.elapsed() < NEGLIGIBLE_WAIT => return Ok(connection),
                Ok(connection) => match hold.restart(timeout) {
                    Ok(()) => return Ok(connection),
                    Err(LostReason::Overrun) => None,
                    Err(reason) => return Err(hold.error(reason)),
                },
                Err(error @ sqlx::Error::PoolTimedOut) => Some(Cause::new(error)),
                Err(error) => return Err(Error::Database { path: hold.path().clone(), source: Cause::new(error) }),
            },
            reason = limits::over(hold) => match reason {
                LostReason::Overrun => None,
                reason => return Err(hold.error(reason)),
            },
            () = sleep(short_wait.unwrap_or_default()), if short_wait.is_some() => {
                is_shed = true;
                None
            }
        };
        // If the pool had room, it was waiting for the server: to test an idle connection, or to open one.
        let (waited, is_exhausted) = (asked.elapsed(), !(had_room && has_room(pool)));
        let (source, is_overload) = match self.probe(pool).await {
            Probe::Failed(source) => (source, false),
            Probe::Full(source) => (source, true),
            Probe::Connected => {
                (pool_error.unwrap_or_else(|| no_connection(pool, waited, is_exhausted)), is_exhausted)
            }
        };
        // A wait that `short_wait` cut off does not show an overload. If such a wait counted, the
        // shedding could keep itself going forever.
        if is_overload
            && !is_shed
            && let Some(failure) = self.0.lock().as_mut()
        {
            failure.patience = failure.patience.max(patience);
        }
        Err(Error::Database { path: hold.path().clone(), source })
    }

    /// Returns whether a call that may wait for about as long as `patience` has recently found all
    /// connections in use. Calls with the same `timeout` have slightly different amounts of it left.
    fn is_overloaded(&self, patience: Duration) -> bool {
        let applies = |failure: &Failure| Tick::now() < failure.until && failure.patience > patience / 10 * 9;
        self.0.lock().as_ref().is_some_and(applies)
    }

    /// Finds out whether the database accepts connections. The pool does not show that: while the
    /// database is down, it keeps retrying and only reports a timeout.
    async fn probe<DB: Database>(&self, pool: &Pool<DB>) -> Probe {
        let probe = {
            let (mut latest, now) = (self.0.lock(), Tick::now());
            latest.take_if(|failure| failure.until <= now);
            let new =
                || Failure { until: now + PROBE_LIFETIME, patience: Duration::ZERO, probe: Arc::default() };
            latest.get_or_insert_with(new).probe.clone()
        };
        let connect = || async {
            if DB::IN_PROCESS {
                return Probe::Connected;
            }
            let silent = || {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the database did not respond to a connection attempt",
                )
            };
            let connected =
                tokio::time::timeout(PROBE_TIMEOUT, outlined(pool.connect_options().connect())).await;
            match connected.unwrap_or_else(|_| Err(sqlx::Error::Io(silent()))) {
                Ok(_) => Probe::Connected,
                Err(error) if is_connection_limit(&error) => Probe::Full(Cause::new(error)),
                Err(error) => Probe::Failed(Cause::new(error)),
            }
        };
        probe.get_or_init(connect).await.clone()
    }
}

/// Returns whether the pool has an idle connection, or may open another one.
pub(crate) fn has_room<DB: Database>(pool: &Pool<DB>) -> bool {
    pool.num_idle() > 0 || pool.size() < pool.options().get_max_connections()
}

/// Describes a wait that ended without a connection, although the database accepts new ones.
fn no_connection<DB: Database>(pool: &Pool<DB>, waited: Duration, is_exhausted: bool) -> Cause {
    Cause::new(if is_exhausted {
        format!(
            "the pool had no free connection for {waited:.1?}, so the transaction did not start. Its {} \
             connections were in use, or waiting for a server that no longer responds; retry later",
            pool.options().get_max_connections()
        )
    } else {
        format!(
            "a connection of the pool did not respond for {waited:.1?}, as can happen after a failover; \
             retry the call, which will use another connection"
        )
    })
}

/// Takes a connection from `pool`. This needs a Tokio runtime.
///
/// If this future is dropped, the request goes on for up to `LINGER`. Dropping sqlx's own future while
/// the pool is testing an idle connection would close that connection. That wastes a connection, and
/// it can destroy an in-memory SQLite database.
pub(crate) async fn acquire<DB: sqlx::Database>(pool: &Pool<DB>) -> sqlx::Result<PoolConnection<DB>> {
    let request = outlined(pool.acquire());
    let work = |mut reply: Sender<_>| async move {
        let mut request = pin!(request);
        tokio::select! {
            biased;
            connection = &mut request => drop(reply.send(connection)),
            () = reply.closed() => drop(tokio::time::timeout(LINGER, request).await),
        }
    };
    RunToCompletion::new(Handle::current(), work).await.unwrap_or(Err(sqlx::Error::PoolClosed))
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
        let causes = [one, two, three].map(|probe| match probe {
            Probe::Failed(cause) => cause,
            other => panic!("the server never responds, but the probe found {other:?}"),
        });
        assert!(causes.iter().all(|cause| std::ptr::addr_eq(cause.inner(), causes[0].inner())));
        assert!(!shortage.is_overloaded(Duration::ZERO), "an unreachable database is not an overload");
    }
}
