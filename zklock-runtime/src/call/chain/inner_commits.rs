//! Records that a nested call may have committed a transaction of its own. A rollback of an enclosing
//! call does not undo that transaction, so its error must not claim a complete rollback (G12). Neither may the
//! error of any other nested call, which the enclosing body can return as its own (see `error::callers`).
//!
//! The opposite also happens. A joined call may be unable to confirm its own rollback, and the rollback of the whole
//! transaction then proves that its writes are gone. The errors of joined calls learn of that proof in the same way.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::{Body, Frame, current, polling::is_current};
use crate::error::{EnclosingCall, Error};

/// Tells the enclosing locked calls that a nested call's transaction may have been committed.
///
/// Dropping this value sets the `may_have_committed` flag of every enclosing call, so that none of them
/// reports `rolled_back: true` later. The flag is not set if `undone` has confirmed a rollback.
/// Using `Drop` covers every way in which the nested call can end.
pub(crate) struct Inside {
    outer: Option<Arc<Frame>>,
    is_undone: bool,
    /// The flag that the transaction shares with the errors of its joined calls. The first such call creates it.
    is_undone_for_joined: Option<Arc<AtomicBool>>,
}

impl Inside {
    /// Creates the value for the transaction that the call `frame` has begun.
    pub(super) fn of(frame: &Frame) -> Self {
        Self { outer: frame.outer().cloned(), is_undone: false, is_undone_for_joined: None }
    }

    /// Tells the errors of the joined calls that none of the transaction's writes remains.
    pub(crate) fn clear_joined_calls(&self) {
        if let Some(flag) = &self.is_undone_for_joined {
            flag.store(true, Ordering::Release);
        }
    }

    /// Records that the nested transaction was rolled back completely, so the enclosing calls need
    /// not be flagged.
    pub(crate) fn undone(mut self) {
        self.is_undone = true;
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        if self.is_undone {
            return;
        }
        // The nested call's future may have moved since its transaction began, for example to
        // another task. In that case, flag both the calls that enclosed it originally and the calls
        // that enclose it now.
        let here = if is_current(self.outer.as_ref()) { None } else { current() };
        for body in self.outer.iter().chain(&here).flat_map(|outer| outer.bodies()) {
            body.may_have_committed.store(true, Ordering::Release);
        }
    }
}

#[cfg(feature = "sqlx")]
impl Frame {
    pub(in crate::call) fn mark_as_transactional(&self) {
        if let Some(body) = self.as_body() {
            body.is_transactional.store(true, Ordering::Relaxed);
        }
    }

    /// Records that this call writes in the transaction on `connection`, if an enclosing call has begun that.
    pub(in crate::call) fn mark_as_joining(&self, connection: usize) {
        let flag = self.with_transaction_on(connection, |_, open| {
            open.inside.is_undone_for_joined.get_or_insert_default().clone()
        });
        if let Some(body) = self.as_body().filter(|_| flag.is_some()) {
            body.extras.lock().get_or_insert_default().is_undone = flag;
        }
    }

    /// Returns whether this call has passed through [`mark_as_joining`](Self::mark_as_joining).
    pub(in crate::call) fn has_joined(&self) -> bool {
        self.joined_transaction().is_some()
    }

    /// Lets the `error` of a joined call learn of the rollback of the whole transaction.
    pub(in crate::call) fn link_to_transaction(&self, error: Error) -> Error {
        match self.joined_transaction() {
            Some(is_undone) if error.has_unknown_outcome() => error.in_transaction(is_undone),
            _ => error,
        }
    }

    fn joined_transaction(&self) -> Option<Arc<AtomicBool>> {
        self.as_body()?.extras.lock().as_ref()?.is_undone.clone()
    }

    /// Returns `true` if a call nested in this body had its own transaction that may have been
    /// committed.
    pub(crate) fn may_have_committed(&self) -> bool {
        self.bodies().next().is_some_and(|body| body.may_have_committed.load(Ordering::Acquire))
    }

    /// Records that a write of this body may have survived its rollback. To the errors of the inner calls, such a
    /// write is the same as a nested call's commit.
    pub(crate) fn note_surviving_write(&self) {
        if let Some(body) = self.as_body() {
            body.may_have_committed.store(true, Ordering::Release);
        }
    }

    /// Returns the links to this call and the enclosing ones. Calls without a transaction do not count, because
    /// they commit step by step on purpose.
    pub(crate) fn callers(&self) -> Vec<EnclosingCall> {
        self.bodies().filter(|body| body.is_transactional.load(Ordering::Relaxed)).map(Body::link).collect()
    }

    /// Records that this call's body has succeeded. It has therefore handled the errors of its inner calls, and
    /// a caller that gets one of them, such as the error of a skipped item, repeats only that inner call.
    pub(crate) fn note_success(&self) {
        if let Some(body) = self.as_body().filter(|body| body.may_have_committed.load(Ordering::Acquire))
            && let Some(extras) = &mut *body.extras.lock()
        {
            extras.end = None;
        }
    }

    /// Tells the errors of the inner calls that this call has an idempotency key, and was rolled back completely.
    pub(crate) fn note_undone_with_key(&self) {
        if let Some(end) = self.as_body().and_then(|body| body.extras.lock().as_ref()?.end.clone()) {
            end.is_undone_with_key.store(true, Ordering::Release);
        }
    }
}

#[cfg(feature = "sqlx")]
impl Body {
    fn link(&self) -> EnclosingCall {
        let mut extras = self.extras.lock();
        let end = extras.get_or_insert_default().end.get_or_insert_default();
        EnclosingCall::new(self.may_have_committed.load(Ordering::Acquire), end.clone())
    }

    /// Gives up the call's turn, and tells the errors of its inner calls if it has failed after a commit. Every
    /// end without [`Frame::note_success`] is a failure, including a panic and a cancellation.
    pub(super) fn end(&self) {
        let Some(extras) = self.extras.lock().take() else { return };
        if let Some(end) = &extras.end {
            end.follows_commit.store(self.may_have_committed.load(Ordering::Acquire), Ordering::Release);
        }
    }
}
