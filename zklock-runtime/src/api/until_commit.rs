//! Locks that belong to a transaction which the caller commits.

use std::time::Duration;

use super::lock::Lock;
use crate::{
    call::{
        chain::note_failure,
        until_commit::{self, Purpose},
    },
    error::Error,
    observe,
    token::FencingToken,
    transaction::SqlTransaction,
};

impl Lock {
    /// Waits for the lock, and holds it until `tx` commits or rolls back. Returns the fencing token,
    /// which for a list is that of the path that sorts first.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # #[cfg(feature = "postgres")]
    /// # async fn pay(locks: zklock::Locks, pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut tx = pool.begin().await?;
    /// locks.mutex("/accounts/7").timeout(std::time::Duration::from_secs(30)).until_commit(&mut tx).await?;
    /// sqlx::query("UPDATE accounts SET balance = 0 WHERE id = 7").execute(&mut *tx).await?;
    /// tx.commit().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// If you have a shared reference, as is usual with SeaORM and tokio-postgres, pass `&mut &*tx`. A
    /// transaction can lock a path again. In the application's transaction, a rollback to an earlier savepoint gives
    /// the lock up.
    ///
    /// The lock follows [the two rules](../zklock/manual/guides/nested_locks/index.html#the-two-rules) of inner locks.
    /// It excludes every other client of the store until `tx` ends, and it needs READ COMMITTED.
    ///
    /// If zklock has begun `tx`, this method works with every database and store, and also for a read lock or a
    /// semaphore. The time limits of the call that began `tx` apply.
    ///
    /// # In the application's transaction
    ///
    /// A transaction that the application has begun must run on the PostgreSQL database that stores the locks, with
    /// [`transaction_locks`](crate::LocksBuilder::transaction_locks) on. It can hold exclusive locks on up to 250 paths.
    /// Elsewhere, begin the transaction with [`Locks::transaction`](crate::Locks::transaction).
    ///
    /// Transactions with more than 16 paths share half of the server's lock table. While that half is full, the call
    /// waits for its `wait` or one minute, whichever is shorter, and then gets [`Error::Busy`].
    ///
    /// [`timeout`](Self::timeout) (5 seconds by default) sets the server's time limits for the rest of the transaction,
    /// so zklock logs a warning if you have not chosen it. The wait for a further lock ends before those limits do.
    ///
    /// Each later statement may take `timeout`. The server ends a transaction that is idle for `timeout` plus
    /// `grace` plus 0.5 seconds, and from version 17 on, also a busy one that has held the lock for that long. A
    /// further lock lowers these limits only if it has an explicit `timeout`.
    ///
    /// # Errors
    ///
    /// - [`Error::Busy`] if the lock was not granted within `wait`. The transaction stays usable. Roll
    ///   it back after any other error.
    /// - [`Error::Config`] if `tx` is in no transaction, or if the lock has a `ttl`.
    /// - [`Error::Config`] if the application has begun `tx`, and the conditions above do not hold.
    /// - [`Error::Config`] if `tx` runs above READ COMMITTED, unless zklock began it while the path was held.
    /// - [`Error::Database`] if a statement failed.
    /// - [`Error::Fenced`] or [`Error::ForeignFence`] if the path's fence row rejects the token.
    /// - [`Error::Overrun`] or [`Error::Lost`] if the lock ends before the database has replied.
    /// - The other errors of [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future removes the request from the queue. The transaction may have got the lock
    /// just before, and then holds it until it ends. In the application's transaction, a call that is waiting may
    /// be running a statement, which delays the transaction's next one by 100 ms. If the transaction has other
    /// locks and so may be part of a deadlock, the delay can reach 3 seconds.
    pub async fn until_commit(self, tx: &mut impl SqlTransaction) -> Result<FencingToken, Error> {
        let request = self.transaction_request().map_err(note_failure)?;
        let call = until_commit::lock(request, tx, Purpose::Token).await.map_err(note_failure)?;
        observe::outcome(call.guard.span(), "joined");
        Ok(call.guard.fencing_token())
    }

    /// Does the same as [`until_commit`](Self::until_commit) if the lock is free. Otherwise it returns
    /// `None`, and the transaction stays usable.
    pub async fn try_until_commit(self, tx: &mut impl SqlTransaction) -> Result<Option<FencingToken>, Error> {
        match self.wait(Duration::ZERO).until_commit(tx).await {
            Ok(token) => Ok(Some(token)),
            Err(Error::Busy { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the SQL that creates `zklock_until_commit_v2`, the function that [`until_commit`](Lock::until_commit) and
/// joined calls need in the application's PostgreSQL transaction. Use it in your own migrations if zklock may
/// not create the function, and create it in the schema of `zklock_fence`.
#[cfg(feature = "postgres")]
pub const fn until_commit_function_sql() -> &'static str {
    crate::transaction::until_commit::function::DEFINITION
}
