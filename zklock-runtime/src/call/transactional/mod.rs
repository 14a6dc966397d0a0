//! The steps of a call that runs its body in a transaction.
//!
//! 1. `route` chooses how the call gets its lock and its transaction.
//! 2. [`acquire`] gets the lock.
//! 3. `begin` follows the route through `own` or `join`, unless `nesting` refuses the transaction. Both
//!    make their attempts in the loop of `call::admission`.
//! 4. `once` returns the stored result of a repeated call. Otherwise the body runs, `verdict` decides
//!    whether to commit, and `once` stores the result (G14).
//! 5. `finish` commits or rolls back, and then releases the lock (G4, G12).
//! 6. `after_commit` starts the work that the body has registered.
//!
//! `closure` runs these steps around a closure. The attribute's generated code calls the same steps
//! through `private`, so that it can await its body in place.

pub(crate) mod after_commit;
pub(crate) mod begin;
pub(crate) mod closure;
pub(crate) mod finish;
mod join;
mod nesting;
pub(crate) mod once;
mod own;
pub(crate) mod route;
pub(crate) mod storable;
pub(crate) mod verdict;

use crate::{
    call::{
        acquire::{Acquiring, LockRequest, Via, with_connection},
        admission::{Admission, Deadline, room},
        granted::Call,
    },
    error::Error,
    transaction::{BoxFuture, Database},
};

/// Acquires the locks of a transactional call.
pub(crate) async fn acquire(request: LockRequest, via: Via) -> Result<Call, Error> {
    let (asked, has_connection) = (request.locks.clock().now(), matches!(via, Via::Join));
    let via = if !has_connection && room::has_waiters(&request) { Via::Queue } else { via };
    let granted = async {
        match request.clone().start(via) {
            Acquiring::Ready(guard) => guard,
            Acquiring::Pending(guard) => room::first_grant(&request, guard).await,
        }
    };
    let guard = if has_connection { with_connection(granted).await? } else { granted.await? };
    let deadline = Deadline::extended(&request, asked);
    Ok(Call { admission: Some(Box::new(Admission::new(request, deadline))), ..Call::new(guard, false) })
}

/// Takes the state with which `call` can ask for its lock again, because the call is about to begin a
/// transaction on `DB`. A call without a `timeout` may wait for its fence rows for `DB::USUAL_WAIT`.
fn take_admission<DB: Database>(call: &mut Call) -> Option<Box<Admission>> {
    let mut admission = call.admission.take()?;
    admission.deadline.extension = admission.deadline.extension.or(DB::USUAL_WAIT);
    Some(admission)
}

/// Acquires the locks of a call that may join the transaction on `outer`. If that transaction has locked
/// one of the paths with `until_commit`, the queue would grant the path only after the commit.
#[cfg_attr(not(feature = "postgres"), expect(unused_variables, reason = "only PostgreSQL has such locks"))]
pub(crate) fn acquire_in<DB: Database>(
    request: LockRequest,
    via: Via,
    outer: Option<&mut DB::Connection>,
) -> BoxFuture<'_, Result<Call, Error>> {
    #[cfg(feature = "postgres")]
    if let Some(outer) = outer.and_then(|outer| (outer as &mut dyn std::any::Any).downcast_mut()) {
        use super::until_commit::{Purpose, lock, reentry::holds_any};
        return Box::pin(async move {
            if holds_any(outer, &request).await {
                // A joined call must not change the time limits of its caller's transaction. After
                // that transaction's first lock, `lock` changes those limits only for a `timeout`
                // that the caller chose, so mark this one as the default.
                let mut request = request;
                request.written.timeout_is_default = true;
                lock(request, outer, Purpose::Body).await
            } else {
                acquire(request, via).await
            }
        });
    }
    Box::pin(acquire(request, via))
}
