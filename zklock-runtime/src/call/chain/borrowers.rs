//! Keeps the lock of a nested call that uses an enclosing call's transaction (G4).
//!
//! A *borrower* is a call that uses the transaction's connection without joining, that is, without a
//! savepoint of its own. Its writes commit with that transaction, so its lock must be held until the
//! transaction ends.

use std::sync::{Arc, atomic::Ordering};

use super::{Body, Frame, OpenTransaction};
use crate::{
    handle::guard::Guard,
    hold::{Certainty, Hold},
    options::LockOptions,
};

/// A nested call that has used an enclosing call's transaction.
pub(crate) struct Borrower {
    /// The call's own lock, which is released when the call returns.
    hold: Arc<Hold>,
    /// A second handle to the lock, which keeps the lock taken until the outer transaction ends. Its
    /// guard is in `OpenTransaction::joined`.
    pub(crate) kept: Arc<Hold>,
    pub(crate) certainty: Certainty,
    pub(crate) snapshot: SnapshotCheck,
}

/// Whether zklock must still check that a transaction's snapshot includes the commit of the
/// previous holder of a borrower's lock.
#[cfg_attr(not(feature = "mysql"), expect(dead_code, reason = "only MySQL has request counters"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotCheck {
    Due,
    /// The check is due, unless the connection's request counter, which changes with every statement,
    /// still has this value when the borrower returns.
    DueUnlessIdle(u64),
    /// The check is due, because the request counter has changed or could not be read.
    DueAfterWatching,
    /// The snapshot has been compared, or the borrower has sent no statement.
    Settled,
}

impl OpenTransaction {
    /// Holds the lock of `guard` until this transaction ends. `owner` is the lock of the call that
    /// began the transaction.
    pub(crate) fn keep(&mut self, owner: &Arc<Hold>, guard: Guard, certainty: Certainty) {
        for part in guard.hold().parts() {
            self.inner_paths.insert(part.path().clone());
            let grants = self.kept.entry((guard.locks().id(), part.path().clone())).or_default();
            if grants.iter().all(|grant| grant.root_id() != part.root_id()) {
                grants.push(part.clone());
            }
        }
        owner.keep(guard.hold(), certainty);
        self.joined.push(guard);
    }
}

impl Frame {
    /// Returns the ids of the connections on which the calls around this one have open transactions.
    pub(crate) fn outer_connections(&self) -> Vec<usize> {
        self.bodies().skip(1).filter_map(|body| Some(body.transaction.lock().as_ref()?.connection)).collect()
    }

    /// Keeps this call's lock until the transaction on `connection` ends. Does nothing if no enclosing
    /// call has a transaction on that connection.
    pub(crate) fn borrow_transaction(&self, connection: usize, certainty: Certainty) {
        let Some(Body { hold, locks, releases_on_return, .. }) = self.as_body() else { return };
        if releases_on_return.load(Ordering::Relaxed) {
            return;
        }

        self.with_transaction_on(connection, |owner, open| {
            if let Some(borrower) = open.borrowers.iter_mut().rfind(|each| Arc::ptr_eq(&each.hold, hold)) {
                if borrower.certainty < certainty {
                    borrower.certainty = certainty;
                    owner.keep(&borrower.kept, certainty);
                }
                return;
            }

            // The call's own guard is dropped when the call returns. Re-enter the lock to get a
            // second guard, which the transaction owns.
            let options =
                LockOptions { kind: hold.kind(), timeout: None, wait: None, function: hold.function() };
            let kept = Hold::nested(hold, options);

            // Concurrent calls can re-enter a lock that the transaction keeps, so make them wait for this call.
            hold.take_turn();

            open.keep(owner, Guard::new(kept.clone(), locks.clone()), certainty);
            open.borrowers.push(Borrower {
                hold: hold.clone(),
                kept,
                certainty,
                snapshot: SnapshotCheck::Due,
            });
        });
    }

    /// Makes [`borrow_transaction`](Self::borrow_transaction) do nothing for this call.
    pub(crate) fn release_on_return(&self) {
        if let Some(body) = self.as_body() {
            body.releases_on_return.store(true, Ordering::Relaxed);
        }
    }
}

impl Frame {
    /// Returns this call's lock, and the `Locks` that granted it.
    pub(crate) fn own_lock(&self) -> Option<(&Arc<Hold>, &crate::Locks)> {
        self.as_body().map(|body| (&body.hold, &body.locks))
    }

    /// Calls `visit` if this call has borrowed the transaction on `connection`.
    pub(crate) fn with_borrower<R>(
        &self,
        connection: usize,
        visit: impl FnOnce(&mut Borrower) -> R,
    ) -> Option<R> {
        let hold = &self.as_body()?.hold;
        self.with_transaction_on(connection, |_, open| {
            open.borrowers.iter_mut().rfind(|borrower| Arc::ptr_eq(&borrower.hold, hold)).map(visit)
        })?
    }
}

impl OpenTransaction {
    /// Returns the locks of the borrowers with which the snapshot must still be compared.
    pub(crate) fn unchecked_locks(&self) -> Vec<(Arc<Hold>, Certainty)> {
        let unchecked = self.borrowers.iter().filter(|borrower| borrower.snapshot != SnapshotCheck::Settled);
        unchecked.map(|borrower| (borrower.kept.clone(), borrower.certainty)).collect()
    }
}

#[cfg(feature = "sea-orm")]
impl Frame {
    /// Returns the frames of the locked calls that are running inside the call whose lock is `owner`,
    /// innermost first.
    pub(crate) fn calls_inside<'f>(&'f self, owner: &Arc<Hold>) -> Vec<&'f Self> {
        let calls = self.chain().filter_map(|frame| Some((frame, frame.as_body()?)));
        calls.take_while(|(_, body)| !Arc::ptr_eq(&body.hold, owner)).map(|(frame, _)| frame).collect()
    }
}
