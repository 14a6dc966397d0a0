//! Graceful shutdown: drain, wait for the running jobs and the server, refuse new calls, wait for the running ones, and
//! then close. One limit covers all of those waits.

mod drain;
mod signals;

use std::{future::pending, sync::Arc, time::Duration};

use crate::{background::clock::Tick, handle::locks::Locks, observe::log, sync::race};

/// How often `shutdown` checks whether calls are still running. Polling spares every call the cost
/// of a notification that is needed only once in the life of a process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a server may take to send the errors of the calls that a shutdown has rolled back.
const RESPONSE_TIME: Duration = Duration::from_millis(500);

impl Locks {
    /// Runs `server`, and shuts down when this `Locks` [drains](Self::drain) or the server ends. The server, its
    /// requests, the jobs and all other calls then share one `limit`.
    ///
    /// `server` is any future that stops accepting requests when the `Locks` drains, and completes after its last
    /// response. Give the server the future of [`drain_on_signal`](Self::drain_on_signal) for that:
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn serve(stop: impl Future<Output = ()>) -> std::io::Result<()> { Ok(()) }
    /// # async fn run(locks: zklock::Locks) -> std::io::Result<()> {
    /// // With axum: `axum::serve(listener, app).with_graceful_shutdown(locks.drain_on_signal()?)`
    /// let server = serve(locks.drain_on_signal()?);
    /// locks.shutdown_after(server, std::time::Duration::from_secs(20)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// This works like [`shutdown`](Self::shutdown), but refuses no call until the server has ended. If the limit
    /// passes, the remaining calls are rolled back, the server gets half a second to send their errors, and is then
    /// dropped. The result is `false` in that case.
    ///
    /// The pool stays open. If you close it afterwards, limit that wait, because a request that hangs may still have
    /// a connection.
    ///
    /// # Errors
    ///
    /// Returns the error of `server`, after the shutdown has finished.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `server`, and the `Locks` may not be closed. Call `shutdown` or `close` then.
    pub async fn shutdown_after<T, E>(
        &self,
        server: impl IntoFuture<Output = Result<T, E>>,
        limit: Duration,
    ) -> Result<bool, E> {
        let mut outcome = Ok(());
        let serve = async {
            let running = self.keep_open();
            outcome = server.await.map(drop);
            drop(running);

            self.drain();
            pending().await
        };
        let shut_down = async {
            self.draining().await;
            self.shutdown(limit).await
        };

        // The server is polled until the end, because it may run its requests inside its own future.
        let is_clean = tokio::select! {
            biased;
            never = serve => never,
            is_clean = shut_down => is_clean,
        };
        outcome.map(|()| is_clean)
    }

    /// Shuts down gracefully. This method [drains](Self::drain), refuses new calls, waits up to `limit` for the
    /// running calls to finish, and then [closes](Self::close) the `Locks`. A program with a server uses
    /// [`shutdown_after`](Self::shutdown_after) instead.
    ///
    /// From the first poll of the future:
    ///
    /// - New calls fail with [`Error::Closed`](crate::Error::Closed), but only once the running
    ///   [jobs](crate::OncePerJob) have ended, because a job may make calls from tasks that it has spawned.
    /// - Calls that hold a lock or are already waiting for one continue. So do the calls that they
    ///   make from an annotated function or inside [`Guard::run`](crate::Guard::run).
    /// - Work that a call has registered with `after_commit` counts as part of that call.
    /// - [`at_least`](crate::Lock::at_least) no longer keeps any lock taken.
    /// - No job or term starts, and leaders are asked to stop, as after `drain`.
    ///
    /// Returns `true` if all calls finished in time. Otherwise `close` stops and rolls back the
    /// remaining calls, which can take a few seconds more than `limit`.
    ///
    /// The result is also `false` if this `Locks` has ever lost `after_commit` work, because the work's
    /// runtime ended or the outcome of its COMMIT stayed unknown. The log names the path of each loss.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// if !locks.shutdown(std::time::Duration::from_secs(20)).await {
    ///     eprintln!("some work did not finish; see the log");
    /// }
    /// assert!(locks.is_closed());
    /// # });
    /// ```
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, new calls are still refused, but the `Locks` may not be closed.
    /// Call `shutdown` again, or call `close`.
    pub async fn shutdown(&self, limit: Duration) -> bool {
        let deadline = self.clock().now() + limit;
        self.stop();
        // A call that waits for the end of a minimum period would otherwise delay the shutdown.
        self.0.minimum_periods.end_all();

        let mut remaining = self.running_calls();
        while remaining > 0 && !self.is_closed() && self.pause_before(deadline).await {
            remaining = self.running_calls();
        }

        if remaining > 0 && !self.is_closed() {
            log!(warn: remaining, ?limit, "some calls or requests did not finish within the limit for the shutdown, \
                so they are stopped; allow a longer shutdown if they must finish");
            self.stop_calls().await;

            // `close` stops the timers, so this wait must come first.
            let deadline = self.clock().now() + RESPONSE_TIME;
            while self.open_work() > 0 && self.pause_before(deadline).await {}
        }

        self.close().await;
        #[cfg(feature = "sqlx")]
        if self.work_ledger().has_lost_work() {
            return false;
        }
        remaining == 0
    }

    /// Sleeps until the next check. Returns `false` at once if `deadline` has passed.
    async fn pause_before(&self, deadline: Tick) -> bool {
        let now = self.clock().now();
        if now >= deadline {
            return false;
        }

        // After a concurrent `close`, a timer is always ready, and the caller's loop would never yield.
        let pause = self.background().sleep_until(deadline.min(now + POLL_INTERVAL));
        race(self.background().ended(), pause).await.is_none()
    }

    /// Returns the number of calls that wait for a lock or hold one. The waiting calls must be
    /// counted first. A call that gets its lock is registered as a holder before it is removed from
    /// the waiters, so this order cannot miss the call.
    fn running_calls(&self) -> usize {
        let delays = || Arc::strong_count(&self.0.shutdown_delays) - 1 + self.open_work();
        let earlier_delays = delays();
        let waiting = self.wait_graph().waiting_count();
        (waiting + self.reaper().holds().len()).max(earlier_delays).max(delays())
    }

    /// Makes `shutdown` wait until the result is dropped. A call that has given up its grant may be neither
    /// a holder nor a waiter for a while, and work that follows a commit is neither.
    pub(crate) fn delay_shutdown(&self) -> Arc<()> {
        self.0.shutdown_delays.clone()
    }

    /// Makes `shutdown` wait until the result is dropped, and keeps it from refusing new calls, which may belong to the
    /// job or server that keeps the result.
    pub(crate) fn keep_open(&self) -> Arc<()> {
        self.0.open_work.clone()
    }

    /// Returns the number of running jobs and servers.
    pub(super) fn open_work(&self) -> usize {
        Arc::strong_count(&self.0.open_work) - 1
    }
}
