//! Stands in for the lock of a transaction that takes none.
//!
//! Such a call follows the route of an `unfenced` one. Its `Hold` is in no store and excludes nobody, but it carries the
//! deadline, keeps the inner locks, and lets the reaper and a shutdown find the transaction.

use std::sync::Arc;

use uuid::Uuid;

use crate::{
    handle::locks::Locks,
    hold::{Grant, Hold, Lease},
    options::LockOptions,
    path::LockPath,
    token::{Ensemble, FencingToken},
};

pub(super) fn grant(locks: &Locks, path: LockPath, options: LockOptions) -> Arc<Hold> {
    let token = FencingToken::new(Ensemble::MEMORY, 0, 0, 0);
    let lease = Lease::unlimited_on(locks.clock().clone());
    let hold = Hold::without_entry(Grant { path, options, token, attempt: Uuid::nil(), lease });
    locks.reaper().watch(&hold);
    hold
}
