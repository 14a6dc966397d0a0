//! Chooses how a transactional call gets its lock and its transaction.

use std::{future::ready, sync::Arc};

use sqlx::Pool;

use crate::{
    call::{
        acquire::{LockRequest, Via},
        admission::room,
        chain,
    },
    error::{Error, Outcome},
    handle::locks::Locks,
    kind::Kind,
    transaction::{BoxFuture, Database, Isolation, Once, Origin, Source, TxSpec, WeakTestTransaction},
};

/// The way in which a call gets its transaction.
pub(crate) enum Route<'a, DB: Database> {
    /// The call begins its own transaction. If [`via`] has chosen a transaction lock and the call has got
    /// one, its grant carries that transaction.
    Own(Pool<DB>),
    /// The call gets its lock from the queue, and sets a savepoint in its caller's transaction. The
    /// future yields the connection of that transaction.
    Join(BoxFuture<'a, Result<&'a mut DB::Connection, Error>>),
    /// The call gets its lock from the queue, and a savepoint in a `TestTransaction` stands in for its
    /// own transaction.
    Test(Arc<WeakTestTransaction<DB>>),
}

impl<'a, DB: Database> Route<'a, DB> {
    /// Chooses the route of a call whose connection comes from `origin`.
    pub(crate) fn choose(locks: &Locks, origin: Origin<'a, DB>) -> Result<Self, Error> {
        let databases = locks.databases();
        let pool = match origin {
            Origin::Outer(connection) => return Ok(Self::Join(Box::pin(ready(Ok(connection))))),
            Origin::Pending(connection) => return Ok(Self::Join(connection)),
            Origin::Pool(pool) => pool,
            Origin::Installed => databases.pool().ok_or(Error::NotInstalled {
                what: "this `Locks` has no pool for the database type of the `#[tx]` parameter: install \
                       one with `Locks::builder(..).pool(pool)`, or name one with `transactional(pool = \
                       ..)`",
                outcome: Outcome::PLAIN,
            })?,
        };
        Ok(databases.test_transaction(&pool).map_or(Self::Own(pool), Self::Test))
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
