//! The functions that the macro calls for a lock whose connection zklock cannot reach.

use super::{Call, Entering, Keeping};
use crate::{
    boxed::BoxFuture,
    call::{granted::end, transactional::inner_locks::keep},
    error::Error,
};

/// Makes the enclosing transactions keep the lock of a call that has begun a transaction of its own.
pub fn keep_for_enclosing(call: &Call) -> BoxFuture<'_, Result<(), Error>> {
    keep(&call.frame, Keeping::Required)
}

/// Returns the rest of the work for a call that has its lock: the step that keeps the lock for the enclosing
/// transactions, or the release after a refusal. The result is ready if the body can start.
///
/// Mixed use is checked after the grant, because the first `until_commit` call on `template` may have been the
/// previous holder.
pub(super) fn admit(call: Call, keeping: Keeping, template: Option<&str>) -> Entering {
    let (hold, is_kept) = (call.guard.hold(), keeping.applies_to(&call.frame));
    // A kept exclusive lock waits for the open transaction at the fence row.
    let is_safe = keeping == Keeping::Never || (is_kept && !hold.kind().is_shared());
    let allowed = if is_safe { Ok(()) } else { call.guard.locks().mixed_use().check(hold, template) };
    if allowed.is_ok() && !is_kept {
        return Entering::Ready(Some(Ok(call)));
    }

    Entering::Admitting(Box::pin(async move {
        let kept = match allowed {
            Ok(()) => keep(&call.frame, keeping).await,
            refusal => refusal,
        };
        match kept {
            Ok(()) => Ok(call),
            Err(error) => Err(end(call, error).await),
        }
    }))
}
