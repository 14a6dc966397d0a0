//! The functions that the macro calls for a plain lock inside a transaction.

use super::{Call, Entering, Keeping};
use crate::{
    boxed::BoxFuture,
    call::{
        acquire::LockRequest,
        granted::end,
        transactional::inner_locks::{Holder, check_request, keep},
    },
    error::Error,
};

/// Makes the enclosing transactions keep the lock of a call that has begun a transaction of its own.
pub fn keep_for_enclosing(call: &Call) -> BoxFuture<'_, Result<(), Error>> {
    keep(&call.frame, Keeping::Required)
}

/// Fails if the enclosing transactions could not keep the lock of `request`.
pub(super) fn check(request: &LockRequest, keeping: Keeping) -> Result<(), Error> {
    check_request(request, keeping, Holder::PlainFunction)
}

/// Returns the rest of the work for a call that has its lock, which is the step that keeps the lock for the enclosing
/// transactions. The result is ready if the body can start.
pub(super) fn admit(call: Call, keeping: Keeping) -> Entering {
    if !keeping.applies_in(call.frame.enclosing()) {
        return Entering::Ready(Some(Ok(call)));
    }

    Entering::Admitting(Box::pin(async move {
        match keep(&call.frame, keeping).await {
            Ok(()) => Ok(call),
            Err(error) => Err(end(call, error).await),
        }
    }))
}
