//! The task that runs a call. It retries on each new session, and chooses the error if the call
//! fails.

use std::{mem::DropGuard, sync::Arc, time::Duration};

use super::{
    Call, ONE_TRY,
    attempt::{Attempt, Awaiting},
    common::{Current, live},
};
use crate::{
    boxed::boxed,
    error::{Cause, Error},
    kind::Kind,
    store::zookeeper::{
        errors::AttemptError,
        inspect,
        mutex::{fair, unfair},
        session::Session,
        shared,
    },
};

/// The time limit for looking up the holder's name for an error message.
const LOOK_UP: Duration = Duration::from_millis(250);

impl Call {
    /// Starts the call's task on the I/O thread.
    pub(crate) fn spawn_task(self: &Arc<Self>) {
        // Dropping the task closes the reply slot, so that the caller does not wait forever.
        let call = DropGuard::new(self.clone(), |call| drop(call.reply.take()));
        self.common.tasks.spawn(async move { call.run().await });
    }

    /// Runs the call until it gets the lock, fails, times out or is cancelled. No explicit cleanup
    /// is needed, because dropping the `contend` future also deletes the nodes that it created.
    pub(crate) async fn run(self: &Arc<Self>) {
        let until = self.until();
        let failed = tokio::select! {
            // Check for cancellation first, so that a cancelled call sends nothing. Check the deadline
            // last, so that a response that has already arrived from the server still counts.
            biased;
            () = self.reply.closed() => return,
            contended = self.contend() => match contended {
                Ok(()) => return,
                Err(error) => error,
            },
            () = async { tokio::time::sleep(until.remaining()).await } => self.timed_out(),
        };
        // Make the batcher skip an unsent create while we look up the holder.
        self.reply.close();
        self.reply.answer(Err(self.with_holder(failed).await));
    }

    async fn contend(self: &Arc<Self>) -> Result<(), Error> {
        let mut last = None;
        loop {
            let session = self.session(last.as_ref()).await?;
            let attempt = Attempt { session: &session, call: self };
            let tried = match self.request.options.kind {
                Kind::Fair => fair::acquire(&attempt).await,
                Kind::Unfair => unfair::acquire(&attempt).await,
                // Box the future for read-write locks, semaphores and TTL locks. It is large, and
                // would otherwise increase the task size of every mutex waiter.
                _ => boxed(shared::acquire(&attempt)).await,
            };

            match tried {
                Ok(()) => return Ok(()),
                Err(AttemptError::Failed(error)) => return Err(error),
                Err(AttemptError::SessionOver) => {
                    attempt.set_stage(Awaiting::Asking);
                    last = Some(session);
                }
            }
        }
    }

    /// Waits for a session other than `last`. During an outage, fails after `outage_wait` if that
    /// is set.
    async fn session(&self, last: Option<&Arc<Session>>) -> Result<Arc<Session>, Error> {
        let next = live(&self.common.current, last);
        let Some(longest) = self.common.config.outage_wait else { return next.await };
        match tokio::time::timeout(longest, next).await {
            Ok(session) => session,
            Err(_) => Err(self.unanswered()),
        }
    }

    /// Chooses the error for a call whose wait time has run out: `Busy` if other callers had the
    /// lock, and `Unavailable` if the server did not answer.
    pub(crate) fn timed_out(&self) -> Error {
        let waited = self.started.elapsed();
        let config = &self.common.config;

        let answers = match &*self.common.current.borrow() {
            // Just after an outage, a session may exist but be unable to grant locks yet. Treat
            // that as an unavailable server, because other holders are not the cause.
            Current::Live(session) => session.is_ready().then(|| session.last_confirmed()),
            Current::None(_) => None,
            Current::Closed => return Error::closed(),
        };
        let Some(answered) = answers else { return self.unanswered() };

        let (stage, since) = *self.stage.lock();
        let asked_for = since.elapsed();
        // A call with no wait time reports `Busy` only if the server has shown that the lock is
        // taken.
        let is_try = self.request.wait_until <= self.started;

        match stage {
            Awaiting::BeforeDirectory => {
                let node = format!("{}{}", config.address.chroot(), self.request.path);
                unfair::a_directory(&self.request.path, &node)
            }
            // Report `Busy` if the call was waiting behind other callers, or for a slow reply from
            // a healthy server. Replies are slow when thousands of calls want one path. The server
            // counts as healthy if the request is under a second old, or if a heartbeat was
            // answered after the request.
            stage
                if stage == Awaiting::Queueing
                    || !is_try && (asked_for < ONE_TRY || answered.elapsed() < asked_for) =>
            {
                Error::busy(self.request.path.clone(), waited, None)
            }
            _ => self.unanswered(),
        }
    }

    /// Builds an `Unavailable` error, with its cause if that is known.
    fn unanswered(&self) -> Error {
        let source = match &*self.common.current.borrow() {
            Current::Live(session) if session.last_confirmed() > self.started => {
                Some(Cause::new("the server answers heartbeats, but the request takes too long"))
            }
            Current::Live(_) | Current::None(None) => self.common.config.last_cause.get(),
            Current::Closed => None,
            Current::None(Some(Error::Unavailable { source, .. })) => source.clone(),
            Current::None(error) => error.clone().map(Cause::new),
        };
        let servers = self.common.config.address.servers();
        Error::unavailable(servers, self.started.elapsed(), source)
    }

    /// Adds the holder's name to a `Busy` error that lacks one.
    pub(crate) async fn with_holder(&self, error: Error) -> Error {
        match error {
            Error::Busy { path, waited, holder: None, outcome } => {
                Error::Busy { holder: self.holder().await, path, waited, outcome }
            }
            error => error,
        }
    }

    async fn holder(&self) -> Option<String> {
        let session = self.common.current.borrow().session()?.clone();
        tokio::time::timeout(LOOK_UP, inspect::holder_of(&session, &self.request.path)).await.ok()?
    }
}
