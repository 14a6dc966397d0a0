//! Decides how the driver continues after a batch has failed.

use std::time::Duration;

use tokio::time::sleep;

use super::{
    driver::{End, RETRY_DELAY, SessionTask},
    limits::Part,
    server::{Batch, Failure, Server},
    session::convert_error,
    shared::State,
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    observe::log,
    path::LockPath,
};

impl<S: Server> SessionTask<S> {
    /// Handles the error of a batch that was sent at the time `sent`.
    pub(super) async fn on_error(&mut self, batch: &Batch, error: S::Error, sent: Tick) -> Result<(), End> {
        let is_full = S::is_full(&error);
        let is_transient = S::is_transient(&error);
        let is_broken = !error.is_server_reply() || S::is_outage(&error);
        let is_retry = self.shared.lock().limits.retried().is_some();
        let error = if is_transient {
            Error::unavailable(self.server.address(), Duration::ZERO, Cause::answered(error))
        } else {
            convert_error(error, &*self.server)
        };

        let may_pass = is_transient || is_full;
        if let [join] = &batch.joins[..]
            && !may_pass
            && !is_broken
            && batch.leaves.is_empty()
            && batch.checks.is_empty()
        {
            // The server has rejected this one request, so its caller gets the error.
            let mut state = self.shared.lock();
            state.limits.split(batch);
            if matches!(error, Error::Refused { .. }) {
                state.on_failed_join(batch, self.session_timeout);
            }
            let rejected = state.queues.take_waiters(join.entry);
            state.queues.on_no_reply();
            drop(state);
            for waiter in rejected {
                let _ = waiter.turn.send(Err(error.clone()));
            }
            return Ok(());
        }

        self.on_failure(batch, &error, sent);
        // Reconnect if no new entry can be the cause, because a new connection checks again which
        // privileges and features it has. Paused work has already been through that.
        if !may_pass && (is_broken || batch.joins.is_empty() && !is_retry) {
            return Err(End::Broken(error));
        }

        if is_full {
            self.shared.lock().unready_until = Tick::now() + self.session_timeout;
        }
        self.shared.on_no_reply();
        self.needs_bare_heartbeat = may_pass || is_retry;

        if may_pass && !is_retry {
            if is_transient || self.retry_delay == RETRY_DELAY {
                log!(info: %error, "zklock is retrying a request to the lock store after a transient error; \
                    no action is needed");
            }
            sleep(self.retry_delay.next_pause().min(self.session_timeout / 12)).await;
        }
        Ok(())
    }

    /// Keeps the work that has made `batch` fail from failing the next batches too.
    pub(super) fn on_failure(&self, batch: &Batch, error: &Error, sent: Tick) {
        // A slow request blocks the connection, so give the other work three times as long.
        let pause = (sent.elapsed() * 3).clamp(self.session_timeout / 20, self.session_timeout / 3);
        let mut state = self.shared.lock();
        if !batch.joins.is_empty() {
            state.join_error = Some(error.clone());
        }

        let paths = state.queues.paths_of(batch);
        let is_retry = state.limits.retried().is_some();
        let path = match paths.first() {
            Some(path) if paths.len() == 1 => path,
            _ => return state.limits.split(batch),
        };

        let Some(part) = state.limits.pause(path.clone(), error, pause) else {
            return state.limits.split(batch);
        };
        if part == Part::Joins {
            state.on_failed_join(batch, self.session_timeout);
        }

        // Stop the callers' wait for a release that has failed even after a pause.
        let is_stuck = is_retry && part == Part::Removals;
        let releases = if is_stuck { state.queues.take_done_of(&batch.leaves) } else { Vec::new() };
        let must_warn = !is_retry && state.limits.pause_warning.try_pass(Tick::now());
        drop(state);
        for release in releases {
            release.failed(error.clone());
        }

        if must_warn {
            log!(warn: path = path.as_ref().map(LockPath::as_str), %error,
                "the requests for one path keep failing, so that lock may be unavailable; zklock retries \
                them separately from those for other paths. This is logged at most once a minute");
        }
    }
}

impl State {
    /// Records that the new entries of one path have failed. If this happens on two paths in a row,
    /// the store counts as not ready. That state ends by itself after `time`, because a readiness
    /// probe keeps away the calls that could prove a recovery.
    ///
    /// Shared locks do not count, because only they need the optional table of permits.
    fn on_failed_join(&mut self, batch: &Batch, time: Duration) {
        if let Some(join) = batch.joins.first().filter(|join| !join.kind.is_shared())
            && self.failed_path.replace(join.path.clone()).is_some_and(|last| last != join.path)
        {
            self.unready_until = Tick::now() + time;
        }
    }
}
