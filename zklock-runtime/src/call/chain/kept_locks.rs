//! Keeps the lock of an inner call until the transaction of an enclosing call ends (G4).

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::Ordering},
};

use super::{Body, Frame, FrameKind, OpenTransaction};
use crate::{
    error::LostReason, handle::guard::Guard, hold::Hold, options::LockOptions, path::LockPath,
    transaction::Isolation,
};

/// What a transaction knows about the locks under which its body runs. The sets have the root ids of their grants.
#[derive(Default)]
pub(crate) struct InnerLocks {
    /// The transaction's isolation level, or `None` on SQLite, where the level makes no difference.
    pub(crate) level: Option<Isolation>,
    /// The locks that were held at BEGIN, which are older than the snapshot and outlast the transaction.
    pub(crate) held_at_begin: HashSet<u64>,
    /// The later locks whose fence rows a second connection has advanced.
    pub(crate) fenced: HashSet<u64>,
    /// The locks whose fence rows this transaction has locked, each with the id of the joined call's hold that did so.
    pub(crate) written: HashMap<u64, u64>,
    /// Whether a rollback to a savepoint unlocks the rows that it restores, as on PostgreSQL.
    pub(super) rollback_frees_rows: bool,
    /// The locks whose fence rows the transaction must advance before COMMIT. These are the plain locks, and those of
    /// joined calls whose write to the row may have been rolled back.
    pub(crate) due: HashSet<u64>,
}

impl OpenTransaction {
    /// Holds the lock of `guard` until this transaction ends. `owner` is the lock of the call that
    /// began the transaction.
    pub(crate) fn keep(&mut self, owner: &Arc<Hold>, guard: Guard) {
        for part in guard.hold().parts() {
            let grants = self.kept.entry((guard.locks().id(), part.path().clone())).or_default();
            if grants.iter().all(|grant| grant.root_id() != part.root_id()) {
                grants.push(part.clone());
            }
        }
        owner.keep(guard.hold());
        self.joined.push(guard);
    }

    /// Returns the locks whose fence rows must be advanced before COMMIT.
    pub(crate) fn due_locks(&self) -> Vec<Arc<Hold>> {
        self.kept
            .values()
            .flatten()
            .filter(|part| self.inner_locks.due.contains(&part.root_id()))
            .cloned()
            .collect()
    }
}

impl Frame {
    /// Returns this call's lock, and the `Locks` that granted it.
    pub(crate) fn own_lock(&self) -> Option<(&Arc<Hold>, &crate::Locks)> {
        self.as_body().map(|body| (&body.hold, &body.locks))
    }

    /// Returns the frame around this one.
    pub(crate) fn enclosing(&self) -> Option<&Self> {
        self.outer().map(|outer| &**outer)
    }

    /// Returns the ids of the connections on which this call and the enclosing ones have begun transactions, innermost
    /// first.
    pub(crate) fn connections(&self) -> Vec<usize> {
        self.bodies().filter_map(|body| Some(body.transaction.lock().as_ref()?.connection)).collect()
    }

    /// Returns whether a call inside this one would re-enter `path` of the `Locks` with the id `locks`.
    pub(crate) fn has_lock(&self, locks: u64, path: &LockPath) -> bool {
        !self.grants_of(locks, path).is_empty()
    }

    /// Returns whether such a call would re-enter a lock under which the transaction on `connection` began.
    pub(crate) fn was_held_at_begin(&self, connection: usize, locks: u64, path: &LockPath) -> bool {
        let grants = self.grants_of(locks, path);
        let was_held = self.with_transaction_on(connection, |_, open| {
            grants.iter().any(|grant| open.inner_locks.held_at_begin.contains(&grant.root_id()))
        });
        was_held == Some(true)
    }

    fn grants_of(&self, locks: u64, path: &LockPath) -> Vec<Arc<Hold>> {
        self.hold_of(locks, path).map_or_else(|| self.kept_locks(locks, path), |hold| vec![hold])
    }

    /// Records that this joined call has written its fence rows in the transaction on `connection`. `may_be_freed` says
    /// that a rollback to the call's savepoint would unlock those rows.
    pub(in crate::call) fn note_written_rows(&self, connection: usize, may_be_freed: bool) {
        let Some(Body { hold, extras, .. }) = self.as_body() else { return };
        self.with_transaction_on(connection, |_, open| {
            open.inner_locks.rollback_frees_rows = may_be_freed;
            for part in hold.parts() {
                open.inner_locks.written.entry(part.root_id()).or_insert(hold.id());
            }
        });
        extras.lock().get_or_insert_default().open_savepoint = Some(connection);
    }

    /// Records that this joined call has released its savepoint, so that its fence rows stay locked.
    pub(in crate::call) fn note_released_savepoint(&self) {
        if let Some(extras) =
            self.as_body().map(|body| body.extras.lock()).as_deref_mut().and_then(Option::as_mut)
        {
            extras.open_savepoint = None;
        }
    }

    /// Handles the fence rows of a joined call that ends without a released savepoint, and those of the calls inside it,
    /// whose holds have higher ids. The outer body may still write under these locks, so the rows must be advanced again
    /// before COMMIT. If they are unlocked, a plain lock that re-enters one of the paths must fence it at once (G2).
    pub(super) fn forget_undone_rows(&self) {
        let Some(Body { hold, extras, .. }) = self.as_body() else { return };
        let Some(connection) = extras.lock().as_ref().and_then(|extras| extras.open_savepoint) else {
            return;
        };
        self.with_transaction_on(connection, |_, open| {
            let InnerLocks { written, due, held_at_begin, rollback_frees_rows, .. } = &mut open.inner_locks;
            written.retain(|grant, by| {
                let is_undone = *by >= hold.id();
                if is_undone && !held_at_begin.contains(grant) {
                    due.insert(*grant);
                }
                !(is_undone && *rollback_frees_rows)
            });
        });
    }

    /// Gives this call's lock the rest of the time of the innermost transaction around it, if zklock has begun that.
    pub(crate) fn inherit_deadline(&self) -> Result<(), LostReason> {
        let enclosing =
            self.enclosing().filter(|outer| outer.innermost_transaction() == Some(BegunBy::Zklock));
        match enclosing.and_then(|outer| outer.transaction_owners().next()).zip(self.as_body()) {
            Some((owner, body)) => body.hold.restart(owner.remaining()),
            None => Ok(()),
        }
    }

    /// Records that this call runs in a transaction that the application began.
    pub(in crate::call) fn mark_as_joining_application(&self) {
        if let Some(body) = self.as_body() {
            body.joins_application.store(true, Ordering::Relaxed);
        }
    }

    /// Returns who has begun the innermost transaction in which this call or an enclosing one runs.
    pub(crate) fn innermost_transaction(&self) -> Option<BegunBy> {
        self.bodies().find_map(|body| {
            if body.joins_application.load(Ordering::Relaxed) {
                Some(BegunBy::Application)
            } else {
                body.transaction.lock().is_some().then_some(BegunBy::Zklock)
            }
        })
    }

    /// Returns whether synchronous code lies between this call and the innermost open transaction.
    pub(crate) fn blocks_transaction(&self) -> bool {
        self.chain()
            .take_while(|frame| frame.as_body().is_none_or(|body| body.transaction.lock().is_none()))
            .any(|frame| matches!(frame.kind(), FrameKind::Boundary(_)))
    }

    /// Keeps this call's lock until the transaction on `connection` ends. Does nothing if no enclosing
    /// call has a transaction on that connection.
    pub(crate) fn keep_lock_for(&self, connection: usize) {
        let Some(Body { hold, locks, .. }) = self.as_body() else { return };

        self.with_transaction_on(connection, |owner, open| {
            // The call's own guard is dropped when the call returns. Re-enter the lock to get a
            // second guard, which the transaction owns.
            let options =
                LockOptions { kind: hold.kind(), timeout: None, wait: None, function: hold.function() };
            let kept = Hold::nested(hold, options);

            // Concurrent calls can re-enter a lock that the transaction keeps, so make them wait for this call.
            hold.take_turn();
            open.keep(owner, Guard::new(kept, locks.clone()));
        });
    }

    /// Returns the frames of the `Guard::run` calls that are running inside the call whose lock is `owner`,
    /// and whose locks the transaction on `connection` does not keep yet. The innermost comes first.
    pub(crate) fn unkept_guards(&self, owner: &Arc<Hold>, connection: usize) -> Vec<&Self> {
        use super::Parent;

        let is_guard = |frame: &Self| {
            let first = if let FrameKind::Moved(first) = &frame.kind { first } else { frame };
            matches!(first.outer, Parent::AtFirstPoll(_))
        };
        let is_kept = |body: &Body, part: &Arc<Hold>| {
            let found = self.with_transaction_on(connection, |_, open| {
                let grants = open.kept.get(&(body.locks.id(), part.path().clone()));
                grants.into_iter().flatten().any(|grant| grant.root_id() == part.root_id())
            });
            found == Some(true)
        };

        self.chain()
            .filter_map(|frame| Some((frame, frame.as_body()?)))
            .take_while(|(_, body)| !Arc::ptr_eq(&body.hold, owner))
            .filter(|(frame, body)| {
                is_guard(frame)
                    && !body.hold.ignores_transactions()
                    && !body.hold.parts().iter().all(|part| is_kept(body, part))
            })
            .map(|(frame, _)| frame)
            .collect()
    }
}

/// The owner of the transaction in which a call runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BegunBy {
    Zklock,
    Application,
}
