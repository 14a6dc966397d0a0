//! Makes a plain lock take part in the fence, if its path matches a declared template (G4).
//!
//! A *plain lock* belongs to a `Guard`, a job or a function without a transaction. The program declares a template by
//! locking it in a caller's transaction, which can outlast the lock's queue entry and can have an older snapshot.
//!
//! 1. `wait` waits at the fence rows for such a transaction. It goes through `admission`, because the transaction may
//!    ask for the path again.
//! 2. `advance` makes an exclusive lock advance those rows between its work and its release.
//!
//! Where waiting cannot work, `handle::mixed_use` refuses the lock. All other plain locks pay only for the search in
//! `path::declared`.

mod advance;
mod wait;

use std::sync::Arc;

use self::advance::advance_before_release;
use crate::{
    call::{
        acquire::{Acquiring, LockRequest, Via, busy::OPEN_TRANSACTION},
        admission::room,
        chain, executor,
        granted::{Call, end},
    },
    error::{Error, Topic},
    handle::{guard::Guard, locks::Locks, mixed_use::Obstacle, pending_advances::Advance},
    hold::Hold,
    path::declared::is_declared,
    transaction::plain::{PlainFence, plain_fences},
};

impl LockRequest {
    /// Starts to acquire a plain lock.
    pub(crate) fn start_plain(self) -> Acquiring {
        let may_meet_advance = || self.is_try() && self.locks.pending_advances().count() > 0;
        if !self.paths.iter().any(is_declared) || (self.written.ignores_transactions && !may_meet_advance()) {
            return self.start(Via::Queue);
        }

        Acquiring::Pending(Box::pin(async move {
            self.await_earlier_advances(false).await;

            let is_inner_lock = chain::current().is_some_and(|frame| frame.keeps_inner_locks());
            // A kept exclusive lock has a check of its own, in `transaction::inner_locks`.
            if self.written.ignores_transactions || (is_inner_lock && !self.options.kind.is_shared()) {
                return self.start(Via::Queue).granted().await;
            }
            acquire(self, is_inner_lock).await.map_err(explain)
        }))
    }

    /// Waits for the pending advances that would make this request fail, although their calls have returned.
    ///
    /// A request with a `wait` of zero would get `Busy` on their paths. If the request `begins_transaction`, an
    /// advance after its snapshot would fail an inner lock, even in a program that does one thing at a time.
    pub(crate) async fn await_earlier_advances(&self, begins_transaction: bool) {
        let task = tokio::task::try_id();
        let is_wanted = |advance: &Advance| {
            (self.is_try() && self.paths.contains(&advance.path))
                || (begins_transaction && advance.task == task)
        };
        self.locks.pending_advances().wait_for(is_wanted).await;
    }
}

/// Makes the store's grants behind `parts` advance their fence rows before they end. This serves the locks that need
/// no wait at those rows: a resumed lock has been held without a gap, and an inner lock has had a check of its own.
pub(crate) fn advance_grants<'h>(locks: &Locks, parts: impl IntoIterator<Item = &'h Arc<Hold>>) {
    let advances = |grant: &&Arc<Hold>| grant.kind().admits_one_holder() && is_declared(grant.path());
    let grants: Vec<_> = parts.into_iter().map(Hold::grant).filter(advances).cloned().collect();
    if !grants.is_empty() {
        let fences = fences_of(locks);
        advance_before_release(locks, &Hold::several(&grants), fences);
    }
}

async fn acquire(request: LockRequest, is_inner_lock: bool) -> Result<Guard, Error> {
    let locks = &request.locks;
    let fences = if is_inner_lock { Vec::new() } else { fences_of(locks) };

    let asked = locks.clock().now();
    let granted = request.clone().start(Via::Queue).granted();
    let mut guard =
        if fences.is_empty() { granted.await } else { room::first_grant(&request, granted).await }?;

    // The previous holder may have been the first rival, so the check for mixed use must follow the last grant.
    let admitted = wait::at_fence_rows(&request, asked, &mut guard, &fences).await.and_then(|obstacle| {
        locks.check_mixed_use(guard.hold(), obstacle.or(is_inner_lock.then_some(Obstacle::InnerLock)))
    });
    if let Err(error) = admitted {
        return Err(end(Call::new(guard, false), error).await);
    }

    advance_before_release(locks, guard.hold(), fences);
    Ok(guard)
}

fn fences_of(locks: &Locks) -> Vec<Box<dyn PlainFence>> {
    plain_fences(locks.databases(), locks.background(), executor::is_current())
}

/// Makes the message of `error` name the opt-out, if the wait at the fence row has caused that error.
fn explain(error: Error) -> Error {
    match &error {
        Error::Database { .. } => error.about(Topic::FenceRow),
        Error::Busy { holder: Some(holder), .. } if holder == OPEN_TRANSACTION => {
            error.about(Topic::FenceRow)
        }
        _ => error,
    }
}

impl Acquiring {
    async fn granted(self) -> Result<Guard, Error> {
        match self {
            Self::Ready(guard) => guard,
            Self::Pending(guard) => guard.await,
        }
    }
}
