//! A call that happens once, without the attribute.

use std::{fmt, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api::lock::Lock,
    error::Error,
    private::{self, Call},
    transaction::{Database, Once, Source, TxSpec},
};

/// A call that happens once: made by [`Lock::once`], done by [`run`](Self::run).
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
    /// Runs something in a transaction under this lock, once for each `key`, as `#[zk_lock(.., once = "{key}", transactional)]`
    /// does. `name` says what it is: the same key may be used for something else under another name.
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
    /// What a repeat must agree in with the first call, such as the amount of a payment; else it gets [`Error::KeyReused`].
    pub fn same(mut self, parameters: impl Into<String>) -> Self {
        self.same = Some(parameters.into());
        self
    }

    /// How long the call is remembered, `None` (the default) for ever. Afterwards the key is free again.
    pub fn keep(mut self, keep: impl Into<Option<Duration>>) -> Self {
        self.keep = keep.into();
        self
    }

    /// Takes the lock, begins a transaction, runs `body` and commits; or gives the answer of the call that has done so before.
    /// `Err` rolls back and leaves no record.
    ///
    /// `source` is a pool, or a connection in a transaction of yours: that one is joined, and what is done and remembered is a
    /// part of it.
    ///
    /// Errors: those of a function with `#[zk_lock(.., once, transactional)]`. After each of them but
    /// [`Error::TransactionEnded`] the call may be repeated.
    /// Cancel-safe: a dropped call is rolled back, or, once COMMIT is on its way, found by the next one.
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
                "`Lock::once` fences its transaction, which takes a mutex or a write lock".to_owned();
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
