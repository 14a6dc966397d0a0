//! Runs the steps of a locked call on a thread that blocks.
//!
//! The steps are the futures that an async call awaits, and `executor` polls them on the calling thread.
//! A blocking call differs from an async one in three ways:
//!
//! - zklock cannot stop its body, so the call learns only afterwards that its lock has ended (G6, G7).
//! - The call re-enters a lock only if it asks to (G10). `chain::boundary` explains why.
//! - The call waits until the store has removed its queue entries, because its process may exit as soon as
//!   the call returns (G5). An inner call waits only briefly, and leaves the rest to the outermost call.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::pin,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use super::{
    chain::{self, Frame, Reentry},
    executor,
    granted::Call,
    job::JobRun,
    run_body::Interrupted,
};
use crate::{error::Error, handle::locks::Locks, hold::Hold};

/// How long a call waits for the removal of its queue entries. The removal then continues in the background.
const REMOVAL_TIME: Duration = Duration::from_secs(5);

/// The same limit while the caller's transaction is open. PostgreSQL can end that transaction as early as 0.5 s
/// after the lock's `timeout`.
const REMOVAL_TIME_IN_TRANSACTION: Duration = Duration::from_millis(250);

/// An inner call waits for at most the time that its enclosing locks have left, divided by this number.
const INNER_DIVISOR: u32 = 10;

const INHERITED: &str = "this `Locks` was created before the process forked, so it has no thread to reach its \
    store; connect only after the fork";

thread_local! {
    /// The locks of inner calls whose release the store had not confirmed when they returned.
    static UNCONFIRMED: RefCell<Vec<Weak<Hold>>> = const { RefCell::new(Vec::new()) };
}

/// Waits for the release of a call's lock when it is dropped, also during a panic. Declare this value
/// before the `Call`, which requests the release when it is dropped.
#[derive(Debug)]
pub struct BlockingCall {
    /// This is `None` if no `Locks` is installed, which the request then reports.
    locks: Option<Locks>,
    hold: Option<Arc<Hold>>,
    removal_time: Duration,
}

impl BlockingCall {
    /// Prepares a call on `locks`, or else on the default `Locks`.
    pub fn new(locks: Option<&Locks>) -> Self {
        Self {
            locks: locks.cloned().or_else(|| Locks::default_of_call().ok()),
            hold: None,
            removal_time: REMOVAL_TIME,
        }
    }

    /// Does the same for a call with `until_commit = tx`.
    pub fn in_transaction(locks: Option<&Locks>) -> Self {
        let mut call = Self::new(locks);
        call.removal_time = REMOVAL_TIME_IN_TRANSACTION;
        call
    }

    /// Blocks until `request` has acquired the lock.
    pub fn enter(
        &mut self,
        reentry: Reentry,
        request: impl Future<Output = Result<Call, Error>>,
    ) -> Result<Call, Error> {
        let call = self.block_on_request(reentry, request)?;
        self.hold = Some(call.guard.hold().clone());
        Ok(call)
    }

    /// Does the same for a job, which has no lock if another call has succeeded.
    pub fn enter_job(
        &mut self,
        request: impl Future<Output = Result<Option<JobRun>, Error>>,
    ) -> Result<Option<JobRun>, Error> {
        let run = self.block_on_request(Reentry::Refused, request)?;
        self.hold = run.as_ref().map(|run| run.guard().hold().clone());
        Ok(run)
    }

    /// Blocks until `request` has finished, and after a failure until its queue entries are gone.
    fn block_on_request<T>(
        &self,
        reentry: Reentry,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let result = block_on(reentry, unless_forked(self.locks.as_ref(), request))?;
        match (&result, &self.locks) {
            // A request that fails in one of these ways has not reached the store.
            (Ok(_) | Err(Error::Config { .. } | Error::InvalidPath { .. }), _) | (Err(_), None) => {}
            // During a known outage, the store cannot remove an entry.
            (Err(Error::Unavailable { .. }), Some(locks)) if !locks.store().health().is_ready() => {}
            (Err(_), Some(locks)) => {
                let limit = inner_limit(self.removal_time).unwrap_or(self.removal_time);
                executor::poll_here(locks.wait_for_withdrawal(limit));
            }
        }
        result
    }
}

impl Drop for BlockingCall {
    fn drop(&mut self) {
        let (Some(locks), Some(hold)) = (&self.locks, &self.hold) else { return };

        if let Some(limit) = inner_limit(self.removal_time) {
            executor::poll_here(locks.wait_for_release_within(hold, limit));
            if !hold.is_gone() {
                _ = UNCONFIRMED.try_with(|holds| {
                    let mut holds = holds.borrow_mut();
                    holds.retain(|earlier| earlier.strong_count() > 0);
                    holds.push(Arc::downgrade(hold));
                });
            }
            return;
        }

        let inner = UNCONFIRMED.try_with(RefCell::take);
        let until = locks.clock().now() + self.removal_time;
        // Ids rise, so a lock with a lower id was left by an earlier call, whose outermost call was async.
        let inner = inner.iter().flatten().filter_map(Weak::upgrade).filter(|inner| inner.id() > hold.id());
        for hold in inner.chain([hold.clone()]) {
            executor::poll_here(locks.wait_for_release_within(&hold, until.since(locks.clock().now())));
        }
    }
}

/// Awaits `request`, but fails instead of waiting for a thread that a fork has left behind.
async fn unless_forked<T>(
    locks: Option<&Locks>,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let mut request = pin!(request);
    poll_fn(|context| match request.as_mut().poll(context) {
        Poll::Pending if locks.is_some_and(Locks::has_lost_store_in_fork) => {
            Poll::Ready(Err(Error::config(INHERITED)))
        }
        polled => polled,
    })
    .await
}

/// Shortens `limit` for a call inside other locks, so that a silent store does not use up their time. Returns
/// `None` for an outermost call.
fn inner_limit(limit: Duration) -> Option<Duration> {
    let mut shortest = None;
    chain::current()?.each_hold(|outer| {
        shortest = Some(shortest.unwrap_or(limit).min(outer.valid_for() / INNER_DIVISOR));
    });
    shortest
}

/// Runs `body` on this thread, unless the lock of `call` has already ended.
///
/// The body does not see the runtime of `executor`, so it can use the caller's runtime or start its own.
pub fn run<R>(call: &Call, body: impl FnOnce() -> R) -> Result<R, Interrupted> {
    call.guard.hold().mark_as_blocking();
    let body = Frame::boundary(Reentry::Refused).run(async { body() });
    executor::poll_here(call.guard.supervise_in(call.frame.clone(), body))
}

/// Blocks until `future` has finished. `reentry` says whether the future may re-enter the locks that this
/// thread already holds. Fails without polling `future` if this thread cannot block.
pub(crate) fn block_on<F: IntoFuture>(reentry: Reentry, future: F) -> Result<F::Output, Error> {
    let _runtime = executor::enter_runtime()?;
    if chain::current().is_none() {
        return Ok(executor::poll_here(future.into_future()));
    }
    Ok(executor::poll_here(Frame::boundary(reentry).run(future.into_future())))
}
