//! A transaction that a test lends to the functions that it calls.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::{Arc, Weak},
};

use sqlx::{Pool, Transaction};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};

use super::{begin::failed, database::Database, session};
use crate::{
    error::{Error, LostReason},
    hold::{Attached, Hold, Stop, Unstoppable},
};

/// A transaction that a test shares with the transactional functions that it calls. Dropping it rolls back all that they wrote.
///
/// Give it to [`LocksBuilder::test_transaction`](crate::LocksBuilder::test_transaction). Each call on its database then runs in
/// a savepoint of it, one call at a time. `docs/testing.md` in the repository lists what differs from production.
///
/// ```no_run
/// # use zklock_runtime as zklock;
/// # async fn pay(_: i64) -> Result<(), zklock::Error> { Ok(()) }
/// # async fn test<DB: zklock::Database>(pool: sqlx::Pool<DB>) -> Result<(), Box<dyn std::error::Error>> {
/// use zklock::{Locks, TestTransaction};
///
/// let test = TestTransaction::begin(&pool).await?;
/// let locks = Locks::builder("memory:").test_transaction(&test).await?;
/// locks.scope(pay(42)).await?;
/// # Ok(()) }
/// ```
pub struct TestTransaction<DB: Database> {
    pool: Pool<DB>,
    transaction: Arc<Mutex<Transaction<'static, DB>>>,
}

impl<DB: Database> TestTransaction<DB> {
    /// Begins on a connection of `pool`, and keeps that connection until it is dropped. Cancel-safe where `pool.begin()` is.
    ///
    /// On MariaDB and MySQL it first creates `zklock_once`, if that is missing and may be created: DDL would commit the
    /// transaction there.
    pub async fn begin(pool: &Pool<DB>) -> sqlx::Result<Self> {
        if !DB::CREATES_WITHIN
            && let Err(error) =
                DB::create_once_table(&mut *pool.acquire().await?, super::tables::ONCE_TABLE).await
            && !DB::is_forbidden(&error)
        {
            return Err(error);
        }
        Ok(Self { pool: pool.clone(), transaction: Arc::new(Mutex::new(pool.begin().await?)) })
    }

    /// The connection, for the test's own queries. Waits while a call uses it; calls wait until the returned value is dropped.
    /// Cancel-safe.
    pub async fn connection(&self) -> impl DerefMut<Target = DB::Connection> {
        MutexGuard::map(self.transaction.lock().await, |transaction| &mut **transaction)
    }

    pub(crate) fn lend(&self) -> Lent<DB> {
        Lent { pool: self.pool.clone(), transaction: Arc::downgrade(&self.transaction) }
    }
}

impl<DB: Database> fmt::Debug for TestTransaction<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestTransaction").finish_non_exhaustive()
    }
}

/// What a `Locks` keeps of a [`TestTransaction`]. It does not keep the transaction open.
pub(crate) struct Lent<DB: Database> {
    pub(super) pool: Pool<DB>,
    transaction: Weak<Mutex<Transaction<'static, DB>>>,
}

impl<DB: Database> Lent<DB> {
    /// Whether `pool` leads to the database of the transaction.
    pub(crate) fn replaces(&self, pool: &Pool<DB>) -> bool {
        let (own, other) = (self.pool.connect_options(), pool.connect_options());
        Arc::ptr_eq(&own, &other) || DB::is_same_place(&own, &other)
    }

    /// Waits for the connection, as long as the lock is held.
    pub(crate) async fn borrow<'a>(&self, hold: &Arc<Hold>) -> Result<Outer<'a, DB>, Error> {
        let transaction = self.transaction.upgrade().ok_or_else(|| Error::Config {
            reason: "the `TestTransaction` of this `Locks` was dropped; keep it until the test ends"
                .to_owned(),
        })?;
        tokio::select! {
            biased;
            transaction = transaction.lock_owned() => {
                let attached = hold.attach(&(Arc::new(Unstoppable) as Arc<dyn Stop>));
                Ok(Outer::Lent { transaction, _attached: attached })
            }
            reason = session::over(hold) => Err(match reason {
                LostReason::Overrun => failed(hold, IN_USE),
                reason => hold.error(reason),
            }),
        }
    }
}

const IN_USE: &str = "the `TestTransaction` was in use for the whole `timeout`; drop what its `connection()` returned before \
                      the call";

/// The connection of a transaction that a call joins.
pub(crate) enum Outer<'a, DB: Database> {
    /// An argument of the call.
    Given(&'a mut DB::Connection),
    /// A test's, in place of a transaction of the call's own.
    Lent {
        transaction: OwnedMutexGuard<Transaction<'static, DB>>,
        /// Keeps the locks of the calls that join this one, as a transaction of its own would.
        _attached: Attached,
    },
}

impl<DB: Database> Deref for Outer<'_, DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Given(connection) => connection,
            Self::Lent { transaction, .. } => transaction,
        }
    }
}

impl<DB: Database> DerefMut for Outer<'_, DB> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            Self::Given(connection) => connection,
            Self::Lent { transaction, .. } => transaction,
        }
    }
}
