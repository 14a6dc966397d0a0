//! Starts a call on the caller's thread, and lets it wait without a task for as long as possible.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Wake, Waker},
    time::Duration,
};

use super::{
    Call, Caller, Parked,
    attempt::Attempt,
    common::{Common, Current},
    progress::Stage,
    reply::Reply,
    task::First,
};
use crate::{
    background::clock::Tick,
    error::Error,
    kind::Kind,
    store::{
        Request,
        zookeeper::{
            mutex::{
                fair::{
                    self,
                    create::{self, CreateOutcome},
                    order::Before,
                    queue,
                },
                unfair::{
                    self,
                    local_queue::{self, Arrived},
                },
            },
            session::Session,
        },
    },
};

/// How long a call may wait in a queue without a task. After that it gets a task, which can watch
/// the server for the deletion of the call's node.
const UNATTENDED: Duration = Duration::from_secs(1);

impl Call {
    /// Acquires the lock. Dropping the future withdraws the call.
    pub(crate) async fn acquire(common: Arc<Common>, request: Request) -> Reply {
        let (call, answer) = Self::new(common, request);
        let caller = Caller(call);
        caller.0.start();
        // The sender is dropped without a reply only if the background threads have stopped.
        answer.await.unwrap_or(Err(Error::Closed))
    }

    fn start(self: &Arc<Self>) {
        let session = match &*self.common.current.borrow() {
            Current::Live(session) => Some(session.clone()),
            Current::None(_) | Current::Closed => None,
        };
        let Some(session) = session else { return self.spawn_task(None) };
        // Start the timer before sending the first request. The reply's handler may move the call
        // to a background task and cancel the timer. If the timer were started later, the handler
        // could run first and miss it.
        self.set_timer(self.until().min(self.started + UNATTENDED));
        match self.request.options.kind {
            Kind::Fair => start_fair(self, &session),
            Kind::Unfair => start_unfair(self, &session),
            _ => self.spawn_task(None),
        }
    }

    /// Stores the call's queue handle, so that the call can wait for the lock without a background
    /// task. A task is spawned later if the call's position in the queue changes.
    fn park(self: &Arc<Self>, session: &Arc<Session>, parked: Parked) {
        let notifier = parked.notifier();
        {
            let mut idle = self.idle();
            if idle.is_left {
                drop(idle);
                return drop(parked);
            }
            idle.parked = Some((session.clone(), parked));
        }
        // Spawn a task for the call now if no notification will do so. Either the notification
        // arrived before we registered, or the session has ended.
        if !notifier.register(self, Self::on_notified) || session.is_over() {
            self.on_notified();
        }
    }

    /// Arranges for [`Self::on_timer`] to run at `at`, unless the call has a task by then.
    fn set_timer(self: &Arc<Self>, at: Tick) {
        let mut timer = self.common.background.timers().sleep_until(at);
        let waker = Waker::from(self.clone());
        {
            // Lock the `idle` mutex before the poll below starts the timer. Otherwise the timer
            // could fire on another thread, which would store a new timer in `idle`. We would
            // overwrite the new timer with the expired one, and the call would never time out.
            let mut idle = self.idle();
            if Pin::new(&mut timer).poll(&mut Context::from_waker(&waker)).is_pending() {
                // Do not store the timer if the caller was cancelled. The timer's waker owns the
                // call, so the call would never be freed, and would keep setting new timers.
                if !idle.is_left {
                    idle.timer = Some(timer);
                }
                return;
            }
        }
        if at <= Tick::now() {
            self.on_timer();
        } else {
            // The timer completed early, which means that the background thread has stopped.
            drop(self.reply.take());
        }
    }

    /// Runs when the call's timer fires. If the call is waiting in the lock's queue, this spawns a
    /// background task to continue it. Otherwise this sets a new timer, or fails the call if its
    /// deadline has passed.
    pub(crate) fn on_timer(self: &Arc<Self>) {
        if let Some((session, parked)) = self.unpark() {
            return self.spawn_task(Some((session, parked.into())));
        }
        if !self.reply.is_open() {
            return;
        }
        // The call is not waiting in a queue, so its create request is still in flight or the reply
        // is being processed. Keep waiting until the call's deadline.
        let now = Tick::now();
        if now < self.until() {
            return self.set_timer(self.until().min(now + UNATTENDED));
        }
        let Some(answer) = self.reply.take() else { return };
        let call = self.clone();
        self.common.tasks.spawn(async move {
            let failed = call.with_holder(call.timed_out()).await;
            let _ = answer.send(Err(failed));
        });
    }
}

/// Lets the call serve as the waker of its own timer.
impl Wake for Call {
    fn wake(self: Arc<Self>) {
        self.on_timer();
    }
}

/// Starts to acquire a fair lock, by sending the create request from the caller's thread. No task
/// is needed if the lock is granted at once, or if the node ahead also belongs to this session. In
/// any other case a task takes over.
pub(crate) fn start_fair(call: &Arc<Call>, session: &Arc<Session>) {
    if !session.may_ask() {
        return call.spawn_task(None);
    }
    let (called, asked) = (call.clone(), session.clone());
    create::try_once(&Attempt { session, call }, move |tried| {
        if !called.reply.is_open() {
            return;
        }
        let contender = match tried {
            Ok(CreateOutcome::Created(contender)) => contender,
            tried => return called.spawn_task(Some((asked, First::Fair(fair::First::Tried(tried))))),
        };
        let parked = fair::enter(&called, contender);
        match parked.handle.status() {
            queue::Status::Granted => {}
            queue::Status::Behind(Before::Ours(_)) if !called.tries_once() => {
                called.progress.set_stage(Stage::Queueing);
                called.park(&asked, Parked::Fair(parked));
            }
            queue::Status::Gone | queue::Status::Behind(_) => {
                called.spawn_task(Some((asked, Parked::Fair(parked).into())));
            }
        }
    });
}

/// Starts to acquire an unfair lock on the caller's thread. The call joins this process's in-memory
/// queue for the path, and sends the create request if that queue was idle. A task takes over if
/// the call has more to do than wait.
pub(crate) fn start_unfair(call: &Arc<Call>, session: &Arc<Session>) {
    if call.tries_once() {
        return call.spawn_task(None);
    }
    let attempt = Attempt { session, call };
    let queue = session.local.queue(attempt.node());
    let (handle, first) = queue.arrive(call.claim(crate::store::attempt::attempt()));
    match first {
        // Send the create request only if the session's heartbeats are being answered. Otherwise we
        // could not grant the lock, and would have to delete the new node again.
        Arrived::First(asking) if session.may_ask() => {
            call.park(session, Parked::Unfair(handle));
            let (called, asked) = (call.clone(), session.clone());
            let then = move |tried| {
                // The queue handle is gone if the call was cancelled or has moved to a background
                // task. There is then nothing to do here.
                let Some((_, Parked::Unfair(handle))) = called.unpark() else { return };
                match (handle.status(false), tried) {
                    (local_queue::Status::Granted, _) => {}
                    (local_queue::Status::Waits, Ok(_)) => {
                        called.progress.set_stage(Stage::Queueing);
                        called.park(&asked, Parked::Unfair(handle));
                    }
                    (_, tried) => called.spawn_task(Some((
                        asked,
                        First::Unfair(unfair::First { handle, tried: Some(tried) }),
                    ))),
                }
            };
            unfair::ask_first(&attempt, queue, asking, then);
        }
        Arrived::Behind => {
            call.progress.set_stage(Stage::Queueing);
            call.park(session, Parked::Unfair(handle));
        }
        Arrived::First(_) | Arrived::Late => {
            call.spawn_task(Some((session.clone(), Parked::Unfair(handle).into())));
        }
    }
}
