//! Draining, the first step of a shutdown: the instance begins no work of its own, but still serves requests.

use std::{io, sync::Arc};

use super::signals::{self, Signals};
use crate::{handle::locks::Locks, observe::log};

impl Locks {
    /// Stops this instance from beginning work of its own, while it finishes its requests. From now on:
    ///
    /// - [`health`](Self::health) returns [`ShuttingDown`](crate::Health::ShuttingDown).
    /// - Every [`schedule`](Self::schedule) ends, and calls of [jobs](crate::OncePerJob) that have not started fail
    ///   with [`Error::Closed`](crate::Error::Closed). Another instance runs those jobs. A running job continues, and
    ///   may still call other jobs.
    /// - Leaders are asked to stop; see [`Term::is_stopping`](crate::Term::is_stopping). Candidates withdraw from
    ///   their elections.
    ///
    /// All other calls get their locks as before. Draining cannot be undone. When the requests have ended, call
    /// [`shutdown`](Self::shutdown), which waits for the running jobs.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// let locks = zklock::Locks::memory();
    /// locks.drain();
    /// assert!(!locks.health().is_ready());
    /// ```
    pub fn drain(&self) {
        self.start_draining();
    }

    /// Calls [`drain`](Self::drain) when the process is asked to stop, and returns a future that completes once this
    /// `Locks` is draining, for whatever reason.
    ///
    /// The signals are Ctrl-C and SIGTERM, with which Docker, Kubernetes and systemd stop a service. On Windows, the
    /// system's shutdown event replaces SIGTERM. They drain the `Locks` even if nothing polls the future. **From this
    /// call on, these signals no longer end the process,** so return from `main` after the shutdown. Only a further
    /// Ctrl-C does, with the status 130, if it comes at least half a second after the first signal.
    ///
    /// Call this method early. Process 1 of a container ignores a signal that arrives before that.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn serve(locks: zklock::Locks) -> std::io::Result<()> {
    /// // A program with a server uses `shutdown_after` instead.
    /// locks.drain_on_signal()?.await;
    /// locks.shutdown(std::time::Duration::from_secs(20)).await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the operating system refuses to install a signal handler or to start a thread.
    ///
    /// # Panics
    ///
    /// With a [`TestClock`](crate::TestClock), panics if the clock's runtime has no I/O driver.
    ///
    /// # Cancel safety
    ///
    /// The future is cancel safe.
    pub fn drain_on_signal(&self) -> io::Result<impl Future<Output = ()> + Send + use<>> {
        // The background thread listens, because a body may be blocking the application's runtime.
        if !self.is_closed() {
            signals::exit_on_second_interrupt()?;
            let mut signals = Signals::install(self.background().handle())?;

            // A strong reference would keep the session open after the user has dropped the `Locks`.
            let weak = Arc::downgrade(&self.0);
            self.background().serve(async move {
                signals.next().await;
                if let Some(locks) = weak.upgrade().map(Self) {
                    locks.drain();
                    log!(info: "this process was asked to stop, so it starts no more jobs or terms");
                }
            });
        }

        let locks = self.clone();
        Ok(async move { locks.draining().await })
    }
}
