//! Records how the transaction of a failed body has ended. `retry` needs this fact, because the body's own
//! error does not say whether its writes were undone.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Frame;

/// The result of rolling back a call's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rollback {
    Certain,
    /// Some of the transaction's writes may have been committed.
    Unconfirmed,
}

/// An `Option<Rollback>` that is small enough not to enlarge a frame. Only the call's own task uses it.
#[derive(Default)]
pub(super) struct RollbackCell {
    is_set: AtomicBool,
    is_certain: AtomicBool,
    is_disconnected: AtomicBool,
}

impl Frame {
    pub(in crate::call) fn set_rollback(&self, rollback: Rollback) {
        if let Some(body) = self.as_body() {
            body.rollback.is_certain.store(rollback == Rollback::Certain, Ordering::Relaxed);
            body.rollback.is_set.store(true, Ordering::Relaxed);
        }
    }

    /// Records that the connection of a call with `once` and `retry` has failed under its body, and that nothing
    /// suggests a partial commit.
    pub(in crate::call) fn mark_as_disconnected(&self) {
        if let Some(body) = self.as_body() {
            body.rollback.is_disconnected.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether [`mark_as_disconnected`](Self::mark_as_disconnected) was called.
    pub(in crate::call) fn is_disconnected(&self) -> bool {
        self.as_body().is_some_and(|body| body.rollback.is_disconnected.load(Ordering::Relaxed))
    }

    /// Returns `None` unless the call has rolled back without trying to commit.
    pub(in crate::call) fn rollback(&self) -> Option<Rollback> {
        let cell = &self.as_body()?.rollback;
        let rollback =
            if cell.is_certain.load(Ordering::Relaxed) { Rollback::Certain } else { Rollback::Unconfirmed };
        cell.is_set.load(Ordering::Relaxed).then_some(rollback)
    }
}
