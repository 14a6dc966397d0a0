//! Transactions with or without a lock, for closures.

use crate::{
    api::lock::Lock,
    call::closure,
    error::Error,
    handle::locks::Locks,
    path::LockPath,
    transaction::{Database, Installed, Source},
};

impl Locks {
    /// Runs `body` in a transaction on the pool of this `Locks`, and commits if `body` returns `Ok`. This is the
    /// equivalent of `#[zklock::transactional]`, and replaces `pool.begin()`.
    ///
    /// The transaction takes no lock of its own, but keeps the locks that `body` takes until it ends. Those locks need
    /// READ COMMITTED, which on MariaDB and MySQL you must make the default of the pool's connections. The
    /// [default `timeout`](crate::LocksBuilder::default_timeout) applies. Use the attribute to choose the level, the
    /// `timeout` or any other option for one transaction.
    ///
    /// The type of the closure's parameter selects the database.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # #[cfg(feature = "postgres")]
    /// # async fn close(locks: &zklock::Locks) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// locks
    ///     .transaction(async |tx: &mut sqlx::PgConnection| {
    ///         locks.mutex("/orders/42").until_commit(tx).await?;
    ///         sqlx::query("UPDATE orders SET is_open = false WHERE id = 42").execute(tx).await?;
    ///         Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of `body`, or the same errors as a `transactional` function. If the reply to COMMIT is lost,
    /// no fence row can prove the outcome, so the error is [`Error::CommitUnknown`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future rolls the transaction back and releases its locks. A COMMIT that has already been sent is
    /// not cancelled.
    pub async fn transaction<DB, C, T, E>(
        &self,
        body: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<T, E>
    where
        DB: Database<Connection = C>,
        C: sqlx::Connection<Database = DB>,
        E: From<Error>,
    {
        self.mutex(LockPath::none()).function("transaction").transaction(body).await
    }
}

impl Lock {
    /// Acquires the lock, runs `body` in a transaction on the pool of the `Locks`, and releases the
    /// lock. The transaction commits if `body` returns `Ok`. This is the equivalent of
    /// `#[zk_lock(.., transactional)]`.
    ///
    /// The type of the closure's parameter selects the database.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # #[cfg(feature = "postgres")]
    /// # async fn close(locks: &zklock::Locks) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// locks
    ///     .mutex("/orders/42")
    ///     .transaction(async |tx: &mut sqlx::PgConnection| {
    ///         sqlx::query("UPDATE orders SET is_open = false WHERE id = 42").execute(tx).await?;
    ///         Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of `body`, or the same errors as a `transactional` function. A read lock or a
    /// semaphore cannot fence a transaction, and gets [`Error::Config`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future rolls the transaction back and releases the lock. A COMMIT that has already
    /// been sent is not cancelled.
    pub async fn transaction<DB, C, T, E>(
        self,
        body: impl AsyncFnOnce(&mut C) -> Result<T, E>,
    ) -> Result<T, E>
    where
        DB: Database<Connection = C>,
        C: sqlx::Connection<Database = DB>,
        E: From<Error>,
    {
        closure::run::<DB, T, E>(self.transaction_request(), Installed, None, body).await
    }

    /// Does the same as [`transaction`](Self::transaction) on `source`, which is a pool or an open
    /// transaction to join. This is the equivalent of `#[tx(join)]`. A transaction that the application has begun must
    /// meet [the conditions of `until_commit`](Self::until_commit).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`transaction`](Self::transaction).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future rolls back the writes of `body`, unless they are already being committed.
    pub async fn transaction_on<'a, DB: Database, T, E: From<Error>>(
        self,
        source: impl Source<'a, DB>,
        body: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        closure::run(self.transaction_request(), source, None, body).await
    }
}
