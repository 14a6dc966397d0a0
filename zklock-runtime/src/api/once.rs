//! Idempotent calls (`once`) without the attribute, and the detection of replayed results.

use std::{cell::Cell, panic::Location, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api::lock::Lock,
    call::{
        chain::note_failure,
        closure,
        transactional::once::{IS_REPLAYED, answers, set_replayed},
    },
    error::Error,
    function_id::FunctionId,
    transaction::{Database, Once, Source},
};

/// A transaction that commits at most once per idempotency key. Create one with [`Lock::once`], and
/// execute it with [`run`](Self::run).
///
/// # Keys and stored results
///
/// These details also apply to the attribute's `once`:
///
/// - Keys are compared byte for byte, and a blank value fails with [`Error::InvalidKey`].
/// - If the result would come back changed from JSON, the first call rolls back with [`Error::Config`]. That check
///   misses a field with `#[serde(skip)]`, so a repeat gets the field's default. The attribute notices such a field if
///   the type implements `PartialEq`.
/// - If two variants of an untagged enum serialize identically, a repeat gets the first variant. Tag such enums.
/// - A result may have 1 GiB, or on MariaDB and MySQL 4 KiB less than `max_allowed_packet`.
/// - The attribute's `same` compares a value by its `Display` text, or else by its JSON, so prefer `BTreeSet` to
///   `HashSet`. If you change `same` or that text, repeats of older keys get [`Error::KeyReused`].
/// - `refund::<Card>` and `refund::<Bank>` are two functions, so they cannot share a name. The same holds for a method
///   with two types of `Self`, but not for a function that is generic only over its connection.
#[must_use = "nothing happens until `run` is awaited"]
#[derive(Clone)]
pub struct OnceCall {
    lock: Lock,
    name: String,
    /// The function name to store with the idempotency key. If this is `None`, the value of the
    /// `name` field is stored instead.
    function: Option<String>,
    key: String,
    same: Option<String>,
    keep: Option<Duration>,
    created_at: &'static Location<'static>,
}

impl Lock {
    /// Prepares a transaction under this lock that commits at most once for each `key`. This is the
    /// equivalent of `#[zk_lock(.., once(name = .., key = ..), transactional)]`.
    ///
    /// `name` identifies the operation. Operations with different names can use the same key
    /// independently. A repeat must lock at least one path of the first call, or it fails with
    /// [`Error::KeyReused`]. If that call's paths exceed 512 bytes together, only those that sort first count.
    ///
    /// In one `Locks`, a name belongs to one place in the code. A second call of this method with that name gets
    /// [`Error::Config`] from [`run`](OnceCall::run), unless both locks have the same [`function`](Lock::function).
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # #[cfg(feature = "postgres")]
    /// # async fn pay(locks: &zklock::Locks, pool: &sqlx::PgPool, key: &str) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// let paid: i64 = locks
    ///     .mutex("/accounts/42")
    ///     .once("payment", format!("42 {key}")) // all paths share the keys, so include the account
    ///     .run(pool, async |tx: &mut sqlx::PgConnection| {
    ///         sqlx::query("UPDATE accounts SET cents = cents - 100 WHERE id = 42").execute(&mut *tx).await?;
    ///         Ok::<_, Box<dyn std::error::Error + Send + Sync>>(100)
    ///     })
    ///     .await?;
    /// # let _ = paid; Ok(()) }
    /// ```
    #[track_caller]
    pub fn once(self, name: impl Into<String>, key: impl Into<String>) -> OnceCall {
        OnceCall {
            lock: self,
            name: name.into(),
            function: None,
            key: key.into(),
            same: None,
            keep: None,
            created_at: Location::caller(),
        }
    }
}

impl OnceCall {
    /// Sets the parameters that a repeated call must share with the first call, such as the amount
    /// of a payment. A call with the same key and different parameters fails with
    /// [`Error::KeyReused`]. The record stores a fast hash of this text, which does not protect a guessable value.
    pub fn same(mut self, parameters: impl Into<String>) -> Self {
        self.same = Some(parameters.into());
        self
    }

    /// Sets the function name that is stored with the key. A call that finds its key stored with a
    /// different function name fails with [`Error::KeyReused`].
    ///
    /// The default is the operation name that was passed to [`Lock::once`]. This method does not
    /// change the operation name, which still keeps the keys of different operations apart.
    ///
    /// Use this to take over the records of an annotated function with a `scope`. For
    /// `once(name = "shop::pay", scope = "/accounts/{}", ..)`, write `.once("/accounts/{}", key).name("shop::pay")`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.function = Some(name.into());
        self
    }

    /// Sets how long the key and its stored result are kept, from the moment when that result is stored. After
    /// that, the key can be used again. The default is `None`, which keeps them forever.
    pub fn keep(mut self, keep: impl Into<Option<Duration>>) -> Self {
        self.keep = keep.into();
        self
    }

    /// Acquires the lock, runs `body` in a transaction and commits. If an earlier call with the
    /// same key has committed, this returns that call's stored result instead. If `body` returns
    /// `Err`, the transaction is rolled back and nothing is stored.
    ///
    /// Wrap the call in [`track_replay`] to learn whether the result is a stored one.
    ///
    /// `source` is either a pool or a connection with an open transaction. In the second case, the
    /// call joins that transaction, and both its writes and its stored result are committed or
    /// rolled back with it. A transaction that the application has begun must meet
    /// [the conditions of `until_commit`](crate::Lock::until_commit).
    ///
    /// # Errors
    ///
    /// Returns the same errors as a function with `#[zk_lock(.., once(..), transactional)]`. Repeat the
    /// call with the same key if [`Error::is_retryable`] returns `true`.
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
        set_replayed(false);

        let Self { lock, name, function, key, same, keep, created_at } = self;
        let paths = lock.paths.as_ref().map_err(|error| note_failure(error.clone()))?;
        let mut once = Once::named(paths, &name, &key, same.as_deref(), keep).map_err(note_failure)?;
        if let Some(function) = function {
            if function.trim().is_empty() {
                let reason = "the `name` of a `once` call is blank; pass a name, or do not call `name`";
                return Err(note_failure(Error::config(reason)).into());
            }
            once.rename(&function);
        }

        let owner = owner(lock.name, created_at);
        let request = lock
            .transaction_request()
            .and_then(|request| request.locks.databases().once_names().claim(&once, owner).map(|()| request));
        closure::run(request, source, Some((Arc::new(once), answers())), body).await
    }
}

/// Identifies a call of [`Lock::once`] by its location, unless the user has named the lock's `function`.
///
/// The type of the body would not do, because it differs with each type of `Source` that its function takes.
fn owner(function: Option<&'static str>, created_at: &'static Location<'static>) -> FunctionId {
    let (name, location) = function.map_or(("Lock::once", Some(created_at)), |name| (name, None));
    FunctionId { name, location, instance: None, connection: None }
}

impl_debug!(OnceCall, |call| lock: call.lock, name: call.name, key: call.key);

/// Awaits a call with `once`, and returns its output together with a flag. The flag is `true` if the
/// body did not run and the output is the stored result of an earlier call.
///
/// If `call` makes several `once` calls, the flag describes the last one. A `once` call in the body
/// of another does not count, and neither does a call in a spawned task.
///
/// ```no_run
/// # use zklock_runtime as zklock;
/// # async fn pay(key: &str) -> Result<u64, zklock::Error> { Ok(1) }
/// # async fn handle(key: &str) -> Result<(), zklock::Error> {
/// let (payment, is_replayed) = zklock::track_replay(pay(key)).await;
/// let status = if is_replayed { 200 } else { 201 };
/// println!("{status}: payment {}", payment?);
/// # Ok(()) }
/// ```
///
/// # Cancel safety
///
/// Dropping the returned future drops `call`.
pub async fn track_replay<F: Future>(call: F) -> (F::Output, bool) {
    let tracked = async { (call.await, IS_REPLAYED.with(Cell::get)) };
    let (output, is_replayed) = IS_REPLAYED.scope(Cell::new(false), tracked).await;
    // Pass the flag on, in case this function runs inside another `track_replay`.
    set_replayed(is_replayed);
    (output, is_replayed)
}
