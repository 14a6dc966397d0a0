//! The task of a call that has more to do than to wait. It contends on one session after the other, and says why it failed.

use std::{sync::Arc, time::Duration};

use super::{
    answer::Setback,
    attempt::Attempt,
    call::{Call, ONE_TRY, Stand},
    fair,
    home::{Current, live},
    inspect, plain,
    progress::Stage,
    recipe,
    session::Session,
};
use crate::{
    error::{Cause, Error},
    kind::Kind,
};

/// What a task starts with.
pub(super) enum First {
    Fair(fair::First),
    Plain(plain::First),
}

impl First {
    fn fair(self) -> Option<fair::First> {
        if let Self::Fair(first) = self { Some(first) } else { None }
    }

    fn plain(self) -> Option<plain::First> {
        if let Self::Plain(first) = self { Some(first) } else { None }
    }
}

impl From<Stand> for First {
    fn from(stand: Stand) -> Self {
        match stand {
            Stand::Fair(stand) => Self::Fair(fair::First::Stand(stand)),
            Stand::Plain(place) => Self::Plain(plain::First { place, tried: None }),
        }
    }
}

/// For how long the holder's name is looked up for an error.
const LOOK_UP: Duration = Duration::from_millis(250);

impl Call {
    /// Goes on with a task.
    pub(super) fn takes_task(self: &Arc<Self>, first: Option<(Arc<Session>, First)>) {
        let attended = self.attended();
        self.home.tasks.spawn(async move { attended.0.run(first).await });
    }

    /// There is more to do for it than to wait. From any thread and under any lock, since nothing is done here.
    pub(super) fn is_told(self: &Arc<Self>) {
        let call = self.clone();
        self.home.tasks.spawn(async move {
            if let Some((session, stand)) = call.takes_stand() {
                let attended = call.attended();
                attended.0.run(Some((session, stand.into()))).await;
            }
        });
    }

    /// A task sees to it from here on, with timers of its own.
    fn attended(self: &Arc<Self>) -> Attended {
        let timer = self.rest().timer.take();
        drop(timer);
        Attended(self.clone())
    }

    /// Sees to it that the outlet is told of a grant or of a failure. Dropping what is tried is enough to withdraw: nodes
    /// belong to values that take them away.
    async fn run(self: &Arc<Self>, first: Option<(Arc<Session>, First)>) {
        let until = self.until();
        let failed = tokio::select! {
            contended = self.contend(first) => match contended {
                Ok(()) => return,
                Err(error) => error,
            },
            () = self.outlet.closed() => return,
            () = async { tokio::time::sleep(until.remaining()).await } => self.timed_out(),
        };
        self.outlet.answer(Err(self.in_full(failed).await));
    }

    async fn contend(self: &Arc<Self>, first: Option<(Arc<Session>, First)>) -> Result<(), Error> {
        let mut last = None;
        let mut first = first;
        loop {
            let (session, first) = match first.take() {
                Some((session, first)) => (session, Some(first)),
                None => (self.session(last.as_ref()).await?, None),
            };
            let attempt = Attempt { session: &session, call: self };
            let tried = match self.request.options.kind {
                Kind::Fair => fair::acquire(&attempt, first.and_then(First::fair)).await,
                Kind::Unfair => plain::acquire(&attempt, first.and_then(First::plain)).await,
                // Boxed, so that it does not enlarge the task of every waiting mutex.
                _ => Box::pin(recipe::acquire(&attempt)).await,
            };
            match tried {
                Ok(()) => return Ok(()),
                Err(Setback::Failed(error)) => return Err(error),
                Err(Setback::SessionOver) => {
                    self.progress.is(Stage::Asking);
                    last = Some(session);
                }
            }
        }
    }

    /// The next session. While there is none, since no server has answered for longer than one lives, it is waited for no longer than
    /// the `outage_wait`.
    async fn session(&self, last: Option<&Arc<Session>>) -> Result<Arc<Session>, Error> {
        let next = live(&self.home.current, last);
        let Some(longest) = self.home.config.outage_wait else { return next.await };
        match tokio::time::timeout(longest, next).await {
            Ok(session) => session,
            Err(_) => Err(self.unanswered()),
        }
    }

    /// Whether it was the others or the server that took too long.
    pub(super) fn timed_out(&self) -> Error {
        let waited = self.started.elapsed();
        let config = &self.home.config;
        let answers = match &*self.home.current.borrow() {
            // Where nothing can be granted, as right after an outage, it is not the others' doing.
            Current::Live(session) => {
                let is_there = session.validity.is_connected() && session.may_ask();
                is_there.then(|| session.last_confirmed())
            }
            Current::None(_) => None,
            Current::Closed => return Error::Closed,
        };
        let Some(answered) = answers else { return self.unanswered() };
        let asked_for = self.progress.lasts();
        // Who tries once is told that the lock is not free, and nobody has said so before the server does.
        let is_try = self.request.wait_until <= self.started;
        match self.progress.stage() {
            Stage::BeforeDirectory => {
                let node = format!("{}{}", config.address.chroot(), self.request.path);
                plain::a_directory(&self.request.path, &node)
            }
            // An answer that takes less than a second is not missing yet, only late for so short a wait. And a server that has
            // answered a heartbeat since is there, and busy: as when thousands want one path.
            stage
                if stage == Stage::Queueing
                    || !is_try && (asked_for < ONE_TRY || answered.elapsed() < asked_for) =>
            {
                Error::Busy { path: self.request.path.clone(), waited, holder: None }
            }
            _ => self.unanswered(),
        }
    }

    /// No server has answered, as far as is known with the reason.
    fn unanswered(&self) -> Error {
        let source = match &*self.home.current.borrow() {
            Current::Live(session) if session.last_confirmed() > self.started => {
                Some(Cause::new("it answers, but takes too long"))
            }
            Current::Live(_) | Current::Closed => None,
            Current::None(Some(Error::Unavailable { source, .. })) => source.clone(),
            Current::None(error) => error.clone().map(Cause::new),
        };
        let servers = self.home.config.address.servers();
        Error::Unavailable { servers, waited: self.started.elapsed(), source }
    }

    /// With the name of the holder, where that is asked for.
    pub(super) async fn in_full(&self, error: Error) -> Error {
        match error {
            Error::Busy { path, waited, holder: None } => {
                Error::Busy { holder: self.holder().await, path, waited }
            }
            error => error,
        }
    }

    async fn holder(&self) -> Option<String> {
        let session = match &*self.home.current.borrow() {
            Current::Live(session) => session.clone(),
            Current::None(_) | Current::Closed => return None,
        };
        tokio::time::timeout(LOOK_UP, inspect::holder_of(&session, &self.request.path)).await.ok()?
    }
}

/// A call that has a task: when that is let go without an answer, there will never be one.
struct Attended(Arc<Call>);

impl Drop for Attended {
    fn drop(&mut self) {
        drop(self.0.outlet.take());
    }
}
