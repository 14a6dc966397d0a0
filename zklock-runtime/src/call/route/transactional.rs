//! Chooses how a transactional call gets its lock and its transaction.

use std::sync::Arc;

use crate::{
    call::{
        acquire::{LockRequest, Via},
        admission::room,
        chain,
        granted::Call,
    },
    handle::locks::Locks,
    kind::Kind,
    transaction::{
        Database, Isolation, Once, OuterOwner, Source, TxSpec, WeakTestTransaction, connection_id,
    },
};

/// Returns who has begun the transaction on `connection`, which `call` is about to use.
pub(crate) fn outer_owner<DB: Database>(call: &Call, connection: &DB::Connection) -> OuterOwner<DB> {
    let id = connection_id::<DB>(connection);
    if let Some(pool) = call.frame.pool_of::<DB>(id) {
        return OuterOwner::Ours(pool);
    }

    let is_test = call.frame.with_transaction_on(id, |_, open| open.running.is::<WeakTestTransaction<DB>>());
    if is_test == Some(true) {
        OuterOwner::Test
    } else {
        OuterOwner::Manual(call.guard.locks().databases().pool())
    }
}

/// Chooses how a call acquires its lock. The call can still use `source` afterwards.
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(unused_variables, reason = "SQLite has no transaction locks")
)]
pub(crate) fn via<'a, DB: Database>(
    locks: &Locks,
    kind: Kind,
    spec: TxSpec,
    source: &impl Source<'a, DB>,
    once: Option<&Arc<Once>>,
) -> Via {
    let databases = locks.databases();
    let Some(pool) = source.own_pool(databases.pool()) else { return Via::Join };

    let takes_lock = databases.offers_transaction_locks(locks.store(), &pool)
        && databases.test_transaction(&pool).is_none()
        && matches!(kind, Kind::Fair | Kind::Unfair)
        && !spec.unfenced
        && !spec.requires_new
        // At a higher isolation level, PostgreSQL would take the snapshot before the lock.
        && matches!(spec.isolation, None | Some(Isolation::ReadCommitted))
        // A transaction lock needs a pooled connection, so a nested call could wait for the
        // connection that an enclosing call is using.
        && chain::current().is_none_or(|frame| frame.enclosing_holds().is_empty());

    #[cfg(any(feature = "postgres", feature = "mysql"))]
    if takes_lock {
        return Via::Transaction { once: once.cloned(), isolation: spec.isolation };
    }
    Via::Queue
}

/// Does the same as [`via`] for a call whose source cannot be examined before the lock. `joins` says that
/// the source is a transaction. Otherwise the pool is unknown, which rules out a transaction lock.
pub(crate) fn via_unevaluated(joins: bool) -> Via {
    if joins { Via::Join } else { Via::Queue }
}

/// Replaces a transaction lock with the queue if that lock would overtake the calls in the waiting room of
/// `request`.
pub(crate) fn unless_overtaking(via: Via, request: &LockRequest) -> Via {
    if !matches!(via, Via::Join) && room::has_waiters(request) { Via::Queue } else { via }
}
