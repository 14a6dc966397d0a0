//! How a call starts on the thread of its caller, and waits without a task for as long as it can.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Wake, Waker},
    time::Duration,
};

use super::{
    attempt::Attempt,
    call::{Call, Caller, Stand},
    entry::{self, Birth},
    fair,
    home::{Current, Home},
    line,
    local::{self, Arrived},
    order::Before,
    outlet::Answer,
    plain,
    progress::Stage,
    session::Session,
    task::First,
};
use crate::{background::clock::Tick, error::Error, kind::Kind, store::Request};

/// How long a call can wait without being looked after.
const UNATTENDED: Duration = Duration::from_secs(1);

impl Call {
    /// What the caller awaits. Dropping it withdraws.
    pub(super) async fn acquire(home: Arc<Home>, request: Request) -> Answer {
        let (call, answer) = Self::new(home, request);
        let caller = Caller(call);
        caller.0.start();
        // Without an answer the engine has stopped.
        answer.await.unwrap_or(Err(Error::Closed))
    }

    fn start(self: &Arc<Self>) {
        let session = match &*self.home.current.borrow() {
            Current::Live(session) => Some(session.clone()),
            Current::None(_) | Current::Closed => None,
        };
        let Some(session) = session else { return self.takes_task(None) };
        // First: afterwards there may be a task already, which has timers of its own.
        self.is_due_at(self.until().min(self.started + UNATTENDED));
        match self.request.options.kind {
            Kind::Fair => start_fair(self, &session),
            Kind::Unfair => start_plain(self, &session),
            _ => self.takes_task(None),
        }
    }

    /// Waits in `stand` without a task.
    fn waits(self: &Arc<Self>, session: &Arc<Session>, stand: Stand) {
        let bell = stand.bell();
        {
            let mut rest = self.rest();
            if rest.is_left {
                drop(rest);
                return drop(stand);
            }
            rest.stand = Some((session.clone(), stand));
        }
        // Told of something already, or never to be told.
        if !bell.is_heard_by(self, Self::is_told) || session.is_over() {
            self.is_told();
        }
    }

    /// Has itself looked after at `at`, as long as it has no task.
    fn is_due_at(self: &Arc<Self>, at: Tick) {
        let mut timer = self.home.background.timers().sleep_until(at);
        let waker = Waker::from(self.clone());
        {
            // Locked from before it can run out: else it could be kept in place of the next one, and never run out again.
            let mut rest = self.rest();
            if Pin::new(&mut timer).poll(&mut Context::from_waker(&waker)).is_pending() {
                // Kept for a caller that has just left, it would keep the call, and be set again and again.
                if !rest.is_left {
                    rest.timer = Some(timer);
                }
                return;
            }
        }
        if at <= Tick::now() {
            self.is_due();
        } else {
            // The engine has stopped.
            drop(self.outlet.take());
        }
    }

    /// Its timer has run out.
    pub(super) fn is_due(self: &Arc<Self>) {
        if let Some((session, stand)) = self.takes_stand() {
            return self.takes_task(Some((session, stand.into())));
        }
        if !self.outlet.is_open() {
            return;
        }
        // An answer of the server is still to come, or was there just now.
        let now = Tick::now();
        if now < self.until() {
            return self.is_due_at(self.until().min(now + UNATTENDED));
        }
        let Some(answer) = self.outlet.take() else { return };
        let call = self.clone();
        self.home.tasks.spawn(async move {
            let failed = call.in_full(call.timed_out()).await;
            let _ = answer.send(Err(failed));
        });
    }
}

/// What its timer wakes.
impl Wake for Call {
    fn wake(self: Arc<Self>) {
        self.is_due();
    }
}

/// Asks for a contender, on the caller's thread. When it has come it is granted, or waits for one of ours; a task takes
/// over if it must do anything else.
pub(super) fn start_fair(call: &Arc<Call>, session: &Arc<Session>) {
    if !session.may_ask() {
        return call.takes_task(None);
    }
    let (called, asked) = (call.clone(), session.clone());
    entry::try_once(&Attempt { session, call }, move |tried| {
        if !called.outlet.is_open() {
            return;
        }
        let contender = match tried {
            Ok(Birth::Born(contender)) => contender,
            tried => return called.takes_task(Some((asked, First::Fair(fair::First::Tried(tried))))),
        };
        let stand = fair::enter(&called, contender);
        match stand.place.standing() {
            line::Standing::Granted => {}
            line::Standing::Behind(Before::Ours(_)) if !called.tries_once() => {
                called.progress.is(Stage::Queueing);
                called.waits(&asked, Stand::Fair(stand));
            }
            line::Standing::Gone | line::Standing::Behind(_) => {
                called.takes_task(Some((asked, Stand::Fair(stand).into())));
            }
        }
    });
}

/// Enters the queue of this process, on the caller's thread, and asks for the node if nobody else does. A task takes over if
/// it must do anything else.
pub(super) fn start_plain(call: &Arc<Call>, session: &Arc<Session>) {
    if call.tries_once() {
        return call.takes_task(None);
    }
    let attempt = Attempt { session, call };
    let queue = session.local.queue(attempt.node());
    let (place, first) = queue.arrive(call.claim(crate::store::attempt::attempt()));
    match first {
        // What was granted would be taken back if the session is not confirmed: no use in asking before it is.
        Arrived::First(asking) if session.may_ask() => {
            call.waits(session, Stand::Plain(place));
            let (called, asked) = (call.clone(), session.clone());
            let then = move |tried| {
                // If it is not there, the caller is gone or has a task.
                let Some((_, Stand::Plain(place))) = called.takes_stand() else { return };
                match (place.standing(false), tried) {
                    (local::Standing::Granted, _) => {}
                    (local::Standing::Waits, Ok(_)) => {
                        called.progress.is(Stage::Queueing);
                        called.waits(&asked, Stand::Plain(place));
                    }
                    (_, tried) => called
                        .takes_task(Some((asked, First::Plain(plain::First { place, tried: Some(tried) })))),
                }
            };
            plain::ask_first(&attempt, queue, asking, then);
        }
        Arrived::Behind => {
            call.progress.is(Stage::Queueing);
            call.waits(session, Stand::Plain(place));
        }
        Arrived::First(_) | Arrived::Late => {
            call.takes_task(Some((session.clone(), Stand::Plain(place).into())));
        }
    }
}
