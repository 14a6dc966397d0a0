//! Idempotent calls (`once`) without the attribute.

use std::{fmt, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api::lock::Lock,
    error::Error,
    private::{self, Call},
    transaction::{Database, Once, Source, TxSpec},
};

/// A transaction that commits at most once per idempotency key. Create one with [`Lock::once`], and
/// execute it with [`run`](Self::run).
#[must_use = "nothing happens until `run` is awaited"]
#[derive(Clone)]
pub struct OnceCall {
    lock: Lock,
    name: String,
    key: String,
    same: Option<String>,
    keep: Option<Duration>,
}

impl Lock {
    /// Prepares a transaction under this lock that commits at most once for each `key`. This is the
    /// equivalent of `#[zk_lock(.., once = "{key}", transactional)]`.
    ///
    /// `name` identifies the operation. Operations with different names can use the same key
    /// independently.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # #[cfg(feature = "postgres")]
    /// # async fn pay(locks: &zklock::Locks, pool: &sqlx::PgPool, key: &str) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// let paid: i64 = locks
    ///     .mutex("/accounts/42")
    ///     .once("payment", key)
    ///     .run(pool, async |tx: &mut sqlx::PgConnection| {
    ///         sqlx::query("UPDATE accounts SET cents = cents - 100 WHERE id = 42").execute(&mut *tx).await?;
    ///         Ok::<_, Box<dyn std::error::Error + Send + Sync>>(100)
    ///     })
    ///     .await?;
    /// # let _ = paid; Ok(()) }
    /// ```
    pub fn once(self, name: impl Into<String>, key: impl Into<String>) -> OnceCall {
        OnceCall { lock: self, name: name.into(), key: key.into(), same: None, keep: None }
    }
}

impl OnceCall {
    /// Sets the parameters that a repeated call must share with the first call, such as the amount
    /// of a payment. A call with the same key and different parameters fails with
    /// [`Error::KeyReused`].
    pub fn same(mut self, parameters: impl Into<String>) -> Self {
        self.same = Some(parameters.into());
        self
    }

    /// Sets how long the key and its stored result are kept. After that, the key can be used again.
    /// The default is `None`, which keeps them forever.
    pub fn keep(mut self, keep: impl Into<Option<Duration>>) -> Self {
        self.keep = keep.into();
        self
    }

    /// Acquires the lock, runs `body` in a transaction and commits. If an earlier call with the
    /// same key has committed, this returns that call's stored result instead. If `body` returns
    /// `Err`, the transaction is rolled back and nothing is stored.
    ///
    /// `source` is either a pool or a connection with an open transaction. In the second case, the
    /// call joins that transaction, and both its writes and its stored result are committed or
    /// rolled back with it.
    ///
    /// # Errors
    ///
    /// Returns the same errors as a function with `#[zk_lock(.., once, transactional)]`. It is safe
    /// to repeat the call after any of them except [`Error::TransactionEnded`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future rolls the transaction back. If COMMIT has
    /// already been sent and succeeds, the next call with the same key returns the stored result.
    pub async fn run<'a, DB, T, E>(
        self,
        source: impl Source<'a, DB>,
        body: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
    ) -> Result<T, E>
    where
        DB: Database,
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        const SPEC: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };
        let Self { lock, name, key, same, keep } = self;
        let once = Arc::new(Once::named(lock.path()?, &name, &key, same.as_deref(), keep)?);
        let call = Call::new(lock.acquire().await?, false);
        if private::guard(&call).hold().kind().is_shared() {
            let reason =
                "`Lock::once` needs an exclusive lock to fence its transaction; use a mutex or a write lock"
                    .to_owned();
            return Err(Error::Config { reason }.into());
        }
        let mut tx = match private::begin_with::<DB, _>(&call, SPEC, source, Some(once)).await {
            Ok(tx) => tx,
            Err(error) => {
                return Err(private::abandon::<()>(call, error).await.err().unwrap_or(Error::Closed).into());
            }
        };
        let answers = private::answers::<Result<T, E>>();
        let verdict = if let Some(earlier) = private::earlier(&call, &mut tx, &answers) {
            earlier
        } else {
            let output = private::run(&call, body(tx.connection()?)).await;
            let verdict = private::judge(&call, output, Result::is_ok);
            private::note(&call, &mut tx, &answers, verdict).await
        };
        private::finish(call, tx, verdict).await?
    }
}

impl fmt::Debug for OnceCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnceCall")
            .field("lock", &self.lock)
            .field("name", &self.name)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}
