use std::task::Poll;

use crate::{
    background::clock::Tick,
    call::chain::Chain,
    error::Error,
    handle::{deadlock::Ticket, locks::Locks},
    path::LockPath,
};

/// A call that is noted as waiting, under the holds of the chain that polls it.
pub(super) struct Waiter {
    ticket: Ticket,
    chain: Option<Chain>,
}

impl Waiter {
    /// Errors with `Deadlock` where the wait would close a circle. One that is in no `chain` closes none.
    pub(super) fn new(
        locks: &Locks,
        chain: Option<Chain>,
        path: &LockPath,
        function: &'static str,
        since: Tick,
    ) -> Result<Self, Error> {
        let under = chain.as_ref().map_or_else(Vec::new, Chain::under);
        Ok(Self { ticket: locks.waits().wait(under, path, function, since)?, chain })
    }

    /// To be polled with the wait, which may have been given to another task. Resolves where it closes a circle there.
    pub(super) fn follow(&mut self) -> Poll<Error> {
        let Some(under) = self.chain.as_mut().and_then(Chain::follow) else { return Poll::Pending };
        match self.ticket.move_under(under) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        }
    }
}
