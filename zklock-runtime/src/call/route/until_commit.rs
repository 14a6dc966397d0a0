//! Chooses how an `until_commit` call gives its lock to the caller's transaction.

use crate::call::chain;
#[cfg(feature = "postgres")]
use crate::{
    call::{acquire::LockRequest, admission::room},
    kind::Kind,
    path::list::Paths,
    transaction::until_commit::held::MOST_HELD,
};

/// Returns whether an enclosing call has begun the transaction on the connection with this `id`.
pub(crate) fn is_enclosing(id: usize) -> bool {
    chain::current().is_some_and(|frame| frame.with_transaction_on(id, |_, _| ()).is_some())
}

/// Returns whether a takeover may try to take transaction locks on `paths`, without a queue entry. `paths`
/// are those of `request` that the transaction does not have yet.
#[cfg(feature = "postgres")]
pub(crate) fn may_lock_directly(request: &LockRequest, paths: &Paths) -> bool {
    let LockRequest { locks, options, .. } = request;
    locks.databases().until_commit().has_home()
        && paths.iter().count() <= MOST_HELD
        && options.kind != Kind::Write
        && chain::current()
            .is_none_or(|frame| paths.iter().all(|path| frame.hold_of(locks.id(), path).is_none()))
        && !room::has_waiters(request)
}
