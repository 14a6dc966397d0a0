//! Runs the steps of a locked call on a thread that blocks.
//!
//! The steps are the futures that an async call awaits, and `executor` polls them on the calling thread.
//! A blocking call differs from an async one in three ways:
//!
//! - zklock cannot stop its body, so the call learns only afterwards that its lock has ended (G6, G7).
//! - The call re-enters a lock only if it asks to (G10). `chain::boundary` explains why.
//! - The call waits until the store has removed its queue entries, because its process may exit as soon as
//!   the call returns (G5).

mod executor;

use std::{sync::Arc, time::Duration};

use super::{
    chain::{self, Frame, Reentry},
    granted::Call,
    run_body::Interrupted,
};
use crate::{error::Error, handle::locks::Locks, hold::Hold};

/// How long a call waits for the removal of its queue entries. The removal then continues in the background.
const REMOVAL_TIME: Duration = Duration::from_secs(5);

/// The same limit while the caller's transaction is open. PostgreSQL can end that transaction as early as 0.5 s
/// after the lock's `timeout`.
const REMOVAL_TIME_IN_TRANSACTION: Duration = Duration::from_millis(250);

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
        let result = block_on(reentry, request);
        match (&result, &self.locks) {
            (Ok(call), _) => self.hold = Some(call.guard.hold().clone()),
            // These requests have not reached the store.
            (Err(Error::Config { .. } | Error::InvalidPath { .. }), _) | (Err(_), None) => {}
            // During a known outage, the store cannot remove an entry.
            (Err(Error::Unavailable { .. }), Some(locks)) if !locks.store().health().is_ready() => {}
            (Err(_), Some(locks)) => executor::poll_here(locks.wait_for_withdrawal(self.removal_time)),
        }
        result
    }
}

impl Drop for BlockingCall {
    fn drop(&mut self) {
        if let (Some(locks), Some(hold)) = (&self.locks, &self.hold) {
            executor::poll_here(locks.wait_for_release_within(hold, self.removal_time));
        }
    }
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
/// thread already holds.
pub(crate) fn block_on<F: IntoFuture>(reentry: Reentry, future: F) -> F::Output {
    let _runtime = executor::enter_runtime();
    if chain::current().is_none() {
        return executor::poll_here(future.into_future());
    }
    executor::poll_here(Frame::boundary(reentry).run(future.into_future()))
}
