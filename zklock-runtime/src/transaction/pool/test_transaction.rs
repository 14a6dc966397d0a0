//! A transaction that a test shares with the functions it calls, so that their writes can be rolled
//! back.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Weak},
};

use sqlx::{Pool, Transaction};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};

use super::create_table::{Created, NotReady, Table, create_unqualified};
use crate::{
    boxed::outlined,
    error::{Error, LostReason},
    hold::{Attached, Hold, Stop, Unstoppable},
    transaction::{
        driver::{Database, connection_id, is_same_address, statements::read_level},
        errors::failed,
        limits,
        spec::Isolation,
    },
};

/// A transaction that a test shares with the transactional functions it calls. Dropping it rolls
/// back everything they wrote.
///
/// Pass it to [`LocksBuilder::test_transaction`](crate::LocksBuilder::test_transaction). Each call
/// on that database then runs in a savepoint of this transaction, one call at a time.
/// A test differs from production in these ways:
///
/// - Calls run with the isolation level and the time limits of the test's transaction.
/// - Queries on the pool itself do not see the test's writes, and are not rolled back. Use
///   [`connection`](Self::connection) instead.
/// - Deferred constraints are never checked, no fence rows are written, and `requires_new` fails.
/// - `after_commit` work starts when the outermost call succeeds. Await `shutdown` before you check its effects.
///
/// Create `zklock_once` in your migrations, or tests block each other.
///
/// The outermost call counts as BEGIN. Its inner locks therefore need READ COMMITTED as they would in production, where
/// the call has its own `isolation` or the default level of the pool.
///
/// A statement that is running at `timeout` is not cancelled, and `retry` does not repeat a call whose body has left
/// one running.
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
    connection_id: usize,
    level: Option<Isolation>,
}

impl<DB: Database> TestTransaction<DB> {
    /// Begins a transaction on a connection from `pool`, and keeps the connection until this value
    /// is dropped. This method is as cancel-safe as `pool.begin()`.
    ///
    /// On MariaDB and MySQL it first creates the `zklock_once` table if that is missing and the
    /// user may create it, because DDL inside the transaction would commit it.
    pub async fn begin(pool: &Pool<DB>) -> sqlx::Result<Self> {
        let mut connection = outlined(pool.acquire()).await?;
        if !DB::TRANSACTIONAL_DDL
            && let Ok(Created::Unknown(error)) | Err(NotReady::Failed(error)) =
                create_unqualified::<DB>(&mut connection, Table::Once).await
        {
            return Err(error);
        }
        let level = read_level::<DB>(&mut connection).await?;

        let transaction = Arc::new(Mutex::new(Transaction::begin(connection, None).await?));
        let connection_id = connection_id::<DB>(&**transaction.lock().await);
        Ok(Self { pool: pool.clone(), transaction, connection_id, level })
    }

    /// Returns the connection for the test's own queries. This waits while a call is using the
    /// connection, and calls wait until the returned guard is dropped. This method is cancel-safe.
    pub async fn connection(&self) -> impl DerefMut<Target = DB::Connection> {
        MutexGuard::map(self.transaction.lock().await, |transaction| &mut **transaction)
    }

    pub(crate) fn lend(&self) -> WeakTestTransaction<DB> {
        WeakTestTransaction {
            pool: self.pool.clone(),
            transaction: Arc::downgrade(&self.transaction),
            connection_id: self.connection_id,
            level: self.level,
        }
    }
}

impl_debug!([DB: Database] TestTransaction<DB>);

/// The weak reference that a `Locks` keeps to a [`TestTransaction`]. It does not keep the
/// transaction open.
pub(crate) struct WeakTestTransaction<DB: Database> {
    pub(crate) pool: Pool<DB>,
    transaction: Weak<Mutex<Transaction<'static, DB>>>,
    /// The connection's address. No other connection can get it, because the weak reference keeps the allocation.
    pub(super) connection_id: usize,
    /// The default isolation level of the pool, or `None` on SQLite.
    pub(crate) level: Option<Isolation>,
}

impl<DB: Database> WeakTestTransaction<DB> {
    /// Returns whether `pool` connects to the same database as the test transaction.
    pub(crate) fn replaces(&self, pool: &Pool<DB>) -> bool {
        let (own, other) = (self.pool.connect_options(), pool.connect_options());
        Arc::ptr_eq(&own, &other) || is_same_address::<DB>(&own, &other)
    }

    /// Waits for exclusive use of the test's connection. Fails if the lock `hold` is lost or times
    /// out first.
    pub(crate) async fn borrow<'a>(&self, hold: &Arc<Hold>) -> Result<OuterConnection<'a, DB>, Error> {
        let transaction = self.transaction.upgrade().ok_or_else(|| {
            Error::config("the `TestTransaction` of this `Locks` was dropped; keep it until the test ends")
        })?;
        tokio::select! {
            biased;
            transaction = transaction.lock_owned() => {
                Ok(OuterConnection::Test { transaction, _attached: attach(hold) })
            }
            reason = limits::over(hold) => Err(match reason {
                LostReason::Overrun => failed(hold, IN_USE),
                reason => hold.error(reason),
            }),
        }
    }
}

fn attach(hold: &Arc<Hold>) -> Attached {
    hold.attach(&(Arc::new(Unstoppable) as Arc<dyn Stop>))
}

const IN_USE: &str = "the `TestTransaction` was in use for the whole `timeout`; drop the guard that its \
                      `connection()` returned before making the call";

/// The connection of the transaction that a call joins.
pub(crate) enum OuterConnection<'a, DB: Database> {
    /// A connection that the caller passed as an argument.
    Given(&'a mut DB::Connection),
    /// The connection of a `TestTransaction`, used instead of beginning a new transaction.
    Test {
        transaction: OwnedMutexGuard<Transaction<'static, DB>>,
        /// Marks the call's lock as having an open transaction. The locks of nested calls that join
        /// this call then stay held until it ends, as they would in production.
        _attached: Attached,
    },
    /// The same connection, which the test has passed as an argument.
    GivenByTest { connection: &'a mut DB::Connection, _attached: Attached },
}

impl<'a, DB: Database> OuterConnection<'a, DB> {
    pub(crate) fn given_by_test(connection: &'a mut DB::Connection, hold: &Arc<Hold>) -> Self {
        Self::GivenByTest { connection, _attached: attach(hold) }
    }
}

impl<DB: Database> Deref for OuterConnection<'_, DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Given(connection) | Self::GivenByTest { connection, .. } => connection,
            Self::Test { transaction, .. } => transaction,
        }
    }
}

impl<DB: Database> DerefMut for OuterConnection<'_, DB> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            Self::Given(connection) | Self::GivenByTest { connection, .. } => connection,
            Self::Test { transaction, .. } => transaction,
        }
    }
}
