//! Chooses how a transactional call gets its lock and its transaction.

use std::{future::ready, sync::Arc};

use sqlx::Pool;

use crate::{
    call::{acquire::Via, chain},
    error::Error,
    handle::locks::Locks,
    kind::Kind,
    transaction::{BoxFuture, Database, Isolation, Once, Origin, Source, TxSpec, WeakTestTransaction},
};

/// The way in which a call gets its lock and its transaction.
pub(super) enum Route<'a, DB: Database> {
    /// The call's own transaction takes the lock. If that attempt fails, the call continues as with
    /// `Queue`.
    TransactionLock(Pool<DB>),
    /// The call gets its lock from the store's queue, and then begins its own transaction.
    Queue(Pool<DB>),
    /// The call gets its lock from the queue, and sets a savepoint in its caller's transaction. The
    /// future yields the connection of that transaction.
    Join(BoxFuture<'a, Result<&'a mut DB::Connection, Error>>),
    /// The call gets its lock from the queue, and a savepoint in a `TestTransaction` stands in for its
    /// own transaction.
    Test(Arc<WeakTestTransaction<DB>>),
}

impl<'a, DB: Database> Route<'a, DB> {
    /// Chooses the route of a call whose connection comes from `origin`.
    pub(super) fn choose(
        locks: &Locks,
        kind: Kind,
        spec: TxSpec,
        origin: Origin<'a, DB>,
    ) -> Result<Self, Error> {
        let databases = locks.databases();
        let pool = match origin {
            Origin::Outer(connection) => return Ok(Self::Join(Box::pin(ready(Ok(connection))))),
            Origin::Pending(connection) => return Ok(Self::Join(connection)),
            Origin::Pool(pool) => pool,
            Origin::Installed => databases.pool().ok_or(Error::NotInstalled {
                what: "this `Locks` has no pool for the database type of the `#[tx]` parameter: install \
                       one with `Locks::builder(..).pool(pool)`, or name one with `transactional(pool = \
                       ..)`",
            })?,
        };
        if let Some(test_transaction) = databases.test_transaction(&pool) {
            return Ok(Self::Test(test_transaction));
        }
        let takes_lock = databases.offers_transaction_locks(locks.store(), &pool)
            && matches!(kind, Kind::Fair | Kind::Unfair)
            && !spec.unfenced
            && !spec.requires_new
            // At a higher level, PostgreSQL would take the snapshot before the lock.
            && matches!(spec.isolation, None | Some(Isolation::ReadCommitted))
            // A transaction lock needs a pooled connection, so a nested call could wait for the
            // connection that an enclosing call is using.
            && chain::current().is_none_or(|frame| frame.enclosing_holds().is_empty());
        Ok(if takes_lock { Self::TransactionLock(pool) } else { Self::Queue(pool) })
    }
}

/// Returns how the route of a call acquires its lock. This does not use `source` up.
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(unused_variables, clippy::match_single_binding, reason = "SQLite has no transaction locks")
)]
pub(crate) fn via<'a, DB: Database>(
    locks: &Locks,
    kind: Kind,
    spec: TxSpec,
    source: &impl Source<'a, DB>,
    once: Option<&Arc<Once>>,
) -> Via {
    let Some(pool) = source.own_pool(locks.databases().pool()) else { return Via::Join };
    match Route::choose(locks, kind, spec, Origin::Pool(pool)) {
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        Ok(Route::TransactionLock(_)) => Via::Transaction { once: once.cloned(), isolation: spec.isolation },
        _ => Via::Queue,
    }
}
