//! The steps of a call that runs its body in a transaction.
//!
//! 1. `route` chooses how the call gets its lock and its transaction.
//! 2. [`acquire`] gets the lock.
//! 3. `begin` begins or joins the transaction, unless `nesting` refuses it.
//! 4. `once` returns the stored result of a repeated call. Otherwise the body runs, `verdict` decides
//!    whether to commit, and `once` stores the result (G14).
//! 5. `finish` commits or rolls back, and then releases the lock (G4, G12).
//!
//! `closure` runs these steps around a closure. The attribute's generated code calls the same steps
//! through `private`, so that it can await its body in place.

pub(crate) mod begin;
pub(crate) mod closure;
pub(crate) mod finish;
mod nesting;
pub(crate) mod once;
pub(crate) mod route;
pub(crate) mod storable;
pub(crate) mod verdict;

use crate::{
    call::{
        acquire::{Acquiring, LockRequest, Via},
        granted::Call,
    },
    error::Error,
};

/// Acquires the locks of a transactional call.
pub(crate) async fn acquire(request: LockRequest, via: Via) -> Result<Call, Error> {
    let guard = match request.start(via) {
        Acquiring::Ready(guard) => guard?,
        Acquiring::Pending(guard) => guard.await?,
    };
    Ok(Call::new(guard, false))
}
