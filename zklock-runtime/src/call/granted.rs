//! A call from the grant of its lock until the release.

use crate::{
    call::chain::{Frame, OwnedFrame},
    error::Error,
    handle::guard::Guard,
    observe,
};

/// A call that has acquired its lock.
#[derive(Debug)]
pub struct Call {
    pub(crate) guard: Guard,
    /// Records this call's lock and transaction, so that nested calls can find them.
    pub(crate) frame: OwnedFrame,
}

impl Call {
    pub(crate) fn new(guard: Guard, just_granted: bool) -> Self {
        // Link this call to its enclosing locked calls now, not at the first poll of the user's
        // function. The code that begins the transaction runs before that poll, and must see the
        // transactions of the enclosing calls.
        let frame = Frame::call(guard.locks().clone(), guard.hold().clone(), just_granted);
        Self { guard, frame: OwnedFrame(frame) }
    }
}

/// Releases the lock after a failure, and waits for the release before it returns `error` to the
/// caller.
pub(crate) async fn end(call: Call, error: Error) -> Error {
    let hold = call.guard.hold().clone();
    let locks = call.guard.locks().clone();
    observe::outcome(call.guard.span(), error.kind());
    drop(call);
    locks.wait_for_release(&hold).await;
    error
}
