//! Keeps a waiting call registered for deadlock detection, even if its future moves to another
//! task.

use std::task::Poll;

use crate::{
    background::clock::Tick,
    call::chain::Chain,
    error::Error,
    handle::{deadlock::Registration, locks::Locks},
    path::LockPath,
};

/// A waiting call's entry in the wait graph, together with the call chain that last polled the
/// call.
pub(super) struct Waiter {
    registration: Registration,
    chain: Option<Chain>,
}

impl Waiter {
    /// Registers a call as waiting for `path`, or returns `Error::Deadlock` if the wait would
    /// complete a cycle. If `chain` is `None`, the call is never part of a cycle.
    pub(super) fn new(
        locks: &Locks,
        chain: Option<Chain>,
        path: &LockPath,
        function: &'static str,
        since: Tick,
    ) -> Result<Self, Error> {
        let enclosing = chain.as_ref().map_or_else(Vec::new, Chain::enclosing_holds);
        Ok(Self { registration: locks.wait_graph().register(enclosing, path, function, since)?, chain })
    }

    /// Updates the wait graph if the waiting future has moved to another call chain. Call this each
    /// time the future is polled. It returns `Ready` with `Error::Deadlock` if the wait completes a
    /// cycle in the new chain.
    pub(super) fn follow(&mut self) -> Poll<Error> {
        let Some(enclosing) = self.chain.as_mut().and_then(Chain::follow) else { return Poll::Pending };
        match self.registration.set_enclosing(enclosing) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        }
    }
}
