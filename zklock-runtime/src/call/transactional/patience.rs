//! Lets a call that cannot begin its transaction give up its grant and ask for the lock again.
//!
//! A new holder may need something that one of its own waiters has. The transaction that has locked the
//! fence row may want the path a second time, and nested calls may occupy the whole pool. The body has
//! not started, so the holder can let those waiters go first. This time counts as waiting for the lock,
//! and each new grant has the full `timeout` (G9, G13).

use std::{sync::Arc, time::Duration};

use crate::{
    background::clock::Tick,
    call::{
        acquire::LockRequest,
        chain,
        granted::Call,
        nested_wait::{self, Wait},
    },
    error::Error,
    transaction::{Database, RowWait},
};

/// How long a call waits at a locked fence row before it first gives up its grant.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// The same on SQLite. The writer there may hold an unrelated path, and should rarely cost a call its
/// position in the queue.
const FIRST_WAIT_FOR_WRITER: Duration = Duration::from_secs(1);
/// After this many grants, a call waits for [`LONG_WAIT`] each time, to spare the lock store.
const QUICK_GRANTS: u32 = 50;
const LONG_WAIT: Duration = Duration::from_millis(300);

/// What a call needs in order to ask for its lock again.
#[derive(Debug)]
pub(crate) struct Patience {
    request: LockRequest,
    asked: Tick,
    granted: Tick,
    /// How long the call may wait after its first grant, even if its `wait` is shorter.
    least_wait: Option<Duration>,
    grants_given_up: u32,
    _delays_shutdown: Arc<()>,
}

impl Patience {
    /// Creates the value when `request`, which was made at `asked`, is first granted.
    pub(super) fn new(request: LockRequest, asked: Tick) -> Self {
        Self {
            granted: request.locks.clock().now(),
            least_wait: request.options.timeout,
            _delays_shutdown: request.locks.delay_shutdown(),
            request,
            asked,
            grants_given_up: 0,
        }
    }

    /// Takes the value out of `call`, which is about to begin a transaction on `DB`.
    pub(super) fn take<DB: Database>(call: &mut Call) -> Option<Box<Self>> {
        let mut patience = call.patience.take()?;
        patience.least_wait = patience.least_wait.or(DB::USUAL_WAIT);
        Some(patience)
    }

    pub(super) fn is_try(&self) -> bool {
        self.request.options.wait == Some(Duration::ZERO)
    }

    /// Returns how the current grant waits for its fence rows, or `None` if only `timeout` limits that.
    pub(super) fn row_wait<DB: Database>(&self) -> Option<RowWait> {
        let limit = match self.grants_given_up {
            // A try must not report `Busy` because of a writer on another path.
            0 if DB::ONE_WRITER && self.is_try() => return None,
            0 if DB::ONE_WRITER => FIRST_WAIT_FOR_WRITER,
            0 => FIRST_WAIT,
            1..QUICK_GRANTS => RowWait::AGAIN.limit,
            _ => LONG_WAIT,
        };
        let limit = limit.min(self.request.options.timeout.unwrap_or(Duration::MAX) / 4);
        Some(RowWait { limit, was_locked: self.grants_given_up > 0 })
    }

    /// Returns how long the call may still wait, or `None` for no limit. From its first grant, a call may
    /// wait for the rest of its `wait` or for its `timeout`, whichever is longer.
    pub(super) fn remaining(&self) -> Option<Duration> {
        if self.is_try() {
            return Some(Duration::ZERO);
        }
        let LockRequest { locks, paths, options, written } = &self.request;
        let wait = Wait { limit: options.wait, is_default: written.wait_is_default };
        let until = nested_wait::wait_until(wait, self.asked, paths.first(), chain::current().as_deref());
        let until = until.max(self.granted + self.least_wait?);
        (until != Tick::NEVER).then(|| until.since(locks.clock().now()))
    }

    /// Releases the lock of `call`, and waits for it again at the end of the queue.
    pub(super) async fn ask_again(&mut self, call: &mut Call) -> Result<(), Error> {
        call.guard.give_up();
        self.grants_given_up = self.grants_given_up.saturating_add(1);
        let wait = self.remaining();
        if wait == Some(Duration::ZERO) {
            return Err(self.busy(None));
        }
        let hold = Box::pin(self.request.repeat(wait)).await.map_err(|error| match error {
            Error::Busy { holder, .. } => self.busy(holder),
            // The store has just granted the lock, and had too little time for another reply.
            Error::Unavailable { .. } if wait.is_some_and(|wait| wait < Duration::from_secs(1)) => {
                self.busy(None)
            }
            error => error,
        })?;
        call.continue_with(hold);
        Ok(())
    }

    fn busy(&self, holder: Option<String>) -> Error {
        let LockRequest { locks, paths, .. } = &self.request;
        Error::Busy { path: paths.first().clone(), waited: locks.clock().elapsed(self.asked), holder }
    }
}
