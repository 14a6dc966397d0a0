//! Distributed locks for async Rust. One attribute runs a function under a lock and inside a
//! database transaction. The locks are stored in that database, in Redis, on ZooKeeper or in memory.
//!
//! ```no_run
//! # #[cfg(feature = "postgres")]
//! # mod example {
//! use zklock::{
//!     Error, Locks,
//!     sqlx::{self, PgConnection, PgPool},
//!     zk_lock,
//! };
//!
//! #[zk_lock(path = "/orders/{id}", fair = true, timeout = "5s", transactional)]
//! async fn pay(id: i64, amount: i64, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
//!     sqlx::query("UPDATE orders SET paid = paid + $1 WHERE id = $2")
//!         .bind(amount)
//!         .bind(id)
//!         .execute(&mut *tx)
//!         .await?;
//!     Ok(())
//! }
//!
//! # async fn start(pool: PgPool) -> Result<(), AppError> {
//! let locks = Locks::database(pool).await?; // or Locks::builder("zk://10.0.0.1/shop").pool(pool)
//! locks.install(); // `#[zk_lock]` uses the installed `Locks`
//! pay(42, 100).await?; // the attribute supplies `tx`
//! # Ok(()) }
//!
//! enum AppError {
//!     Lock(Error),
//!     Database(sqlx::Error),
//! }
//! # impl From<Error> for AppError { fn from(error: Error) -> Self { Self::Lock(error) } }
//! # impl From<sqlx::Error> for AppError { fn from(error: sqlx::Error) -> Self { Self::Database(error) } }
//! # }
//! ```
//!
//! For each order, only one call to `pay` runs at a time across all processes. Its writes are
//! committed before the lock is released, or not at all. zklock rolls the writes back if the function
//! returns an error, panics, is dropped, exceeds its `timeout` or loses its lock.
//!
//! # Where to start
//!
//! - [`zk_lock`] documents the arguments of the attribute.
//! - [`Locks`] is the connection to the lock store. [`Locks::memory`] needs no server, and behaves in
//!   the same way within one process.
//! - [`Locks::lead`] elects one instance to run some work, and another instance if the first fails.
//! - [`Locks::read`], [`Locks::write`] and [`Locks::semaphore`] are locks with several holders.
//! - [`Guard`] represents a held lock, for code that does not use the attribute.
//! - [`Error`] says why a call failed. Some writes may have been committed after
//!   [`Error::CommitUnknown`], [`Error::TransactionEnded`] and any error with `rolled_back: false`.
//! - [`FencingToken`] protects [writes outside the transaction](#writes-outside-the-transaction).
//!
//! The manual is in the `docs` directory of the repository, and starts with `docs/tutorial.md`.
//!
//! # Promises
//!
//! `docs/promises.md` gives the assumptions and the limits of each promise.
//!
//! | | promise |
//! |---|---|
//! | G1 | **One holder.** Two holders of an exclusive lock never both see [`is_held`](Guard::is_held) return true. |
//! | G2 | **No stale commit.** Once a newer holder's fenced transaction has begun, no older holder's fenced transaction can commit. |
//! | G3 | **No lock, no body.** A function's body runs only if the call got its lock. |
//! | G4 | **Order.** A call gets its lock, begins its transaction, runs its body, commits, and only then releases the lock. |
//! | G5 | **Every exit releases.** The lock is released exactly once, however the call ends. |
//! | G6 | **Overrun.** At `timeout`, zklock stops the body, rolls back the transaction and releases the lock, in that order. |
//! | G7 | **Loss.** If the lock may have been lost, zklock stops the body and rolls back the transaction. |
//! | G8 | **No orphan.** While a process is connected, a queue entry whose task has ended is removed within a few seconds. |
//! | G9 | **Fair means FIFO.** Fair locks are granted in first-come, first-served order across all processes. |
//! | G10 | **Reentrant by task.** Functions with the attribute and futures in [`Guard::run`] can re-enter their own locks. A deadlock between them ends with an error. |
//! | G11 | **Keys never alias.** Different values in a path template or in [`LockPath::from_segments`] never produce the same path. |
//! | G12 | **Honest outcome.** A call returns `Ok` only if its transaction is known to have committed. |
//! | G13 | **Bounded.** `wait` limits the whole time until the lock is granted. |
//! | G14 | **Once.** A call with `once` changes the transaction's database exactly once per key. |
//! | G15 | **The same everywhere.** Only the address differs between stores. A feature that a store does not support fails with an error. |
//!
//! # Writes outside the transaction
//!
//! If a holder is paused for longer than its session timeout, it may continue after the next holder
//! has started. zklock rejects the old holder's transaction, but cannot reject its writes to a file, a
//! message queue or an HTTP service. Such a system must check the fencing token, which increases each
//! time that the lock is granted:
//!
//! ```
//! use zklock::{Error, Guard, Locks, zk_lock};
//!
//! #[zk_lock(path = "/reports/{day}")]
//! async fn publish(day: &str, #[guard] guard: &Guard) -> Result<String, Error> {
//!     // The receiver saves the highest token that it has seen for this report, and rejects lower
//!     // tokens. It should also compare the token's `ensemble()`, as `docs/fencing.md` explains.
//!     Ok(format!("Fencing-Token: {}", guard.fencing_token()))
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Error> {
//! let locks = Locks::memory();
//! let first = locks.scope(publish("2026-11-30")).await?;
//! let second = locks.scope(publish("2026-11-30")).await?;
//! assert!(second > first);
//! # Ok(()) }
//! ```
//!
//! # Monitoring
//!
//! Each call has a `tracing` span named `zk_lock`, with the target `zklock` and the level INFO.
//!
//! | field | value |
//! |---|---|
//! | `path` | The path of the lock. |
//! | `kind` | `fair`, `unfair`, `read`, `write`, `permit` or `ttl`. |
//! | `function` | The function that asked for the lock. |
//! | `token` | The fencing token. |
//! | `wait`, `held` | How long the call waited for the lock and how long it held the lock, in microseconds. |
//! | `outcome` | `committed`, `rolled back`, `joined`, `released`, `unknown`, or the [kind](Error::kind) of the error. |
//!
//! The outcome is `unknown` if the body failed after its transaction had already ended, or if the call
//! was dropped while it was joining another transaction. A guard that is dropped instead of released
//! records no outcome.
//!
//! zklock logs a warning when a call exceeds its `timeout`. It logs an error if the body then does not
//! yield, or if the guard is still kept after the lock was taken back. Each of these events includes
//! the function, the path and the token.
//!
//! [`Locks::snapshot`] returns the locks that this process holds or waits for. [`Locks::inspect`]
//! returns the queue of one path across all processes.
//!
//! [`Locks::health`] answers a readiness probe without I/O. An [`Observer`] receives the waits, holds
//! and outcomes of all calls, and `docs/metrics.md` describes the metrics that are built on it.
//!
//! # Cargo features
//!
//! | feature | enables |
//! |---|---|
//! | `zookeeper` (default) | locks on ZooKeeper |
//! | `zookeeper-tls` | TLS and client certificates for ZooKeeper |
//! | `zookeeper-sasl` | SASL DIGEST-MD5 logins to ZooKeeper |
//! | `postgres` | locks and transactions on PostgreSQL |
//! | `mysql` | locks and transactions on MySQL and MariaDB |
//! | `sqlite` | locks and transactions on SQLite |
//! | `sqlx-tls` | TLS for PostgreSQL and MySQL, with rustls |
//! | `redis` | locks in Redis and Valkey |
//! | `sea-orm` | SeaORM 2 in transactions (`SeaOrmTx`), together with a database feature |
//! | `metrics` | `MetricsObserver`, which records to the `metrics` crate |
//! | `axum` | `IntoResponse` for [`Error`] |
//!
//! You can combine any of the features. Each database feature also re-exports [`sqlx`], so that your
//! code and zklock use the same version. To use sqlx's derives or macros, add
//! `sqlx = { version = "0.9", features = [..] }` to your own dependencies.

#[cfg(feature = "sqlx")]
pub use sqlx;
pub use zklock_macros::zk_lock;
/// Another name for [`zk_lock`], which reads better in a service that does not use ZooKeeper.
pub use zklock_macros::zk_lock as lock;
#[cfg(feature = "zookeeper")]
pub use zklock_runtime::Acl;
#[cfg(feature = "metrics")]
pub use zklock_runtime::MetricsObserver;
#[cfg(feature = "postgres")]
pub use zklock_runtime::begin_function_sql;
#[doc(hidden)]
pub use zklock_runtime::private as __private;
pub use zklock_runtime::{
    Admin, CallInfo, Cause, Commits, Deletes, Ensemble, EntryKind, Error, Event, FencingToken, FromLockError,
    Guard, Health, HeldLock, HoldPhase, Lock, LockEntry, LockPage, LockPath, LockStatus, Locks, LocksBuilder,
    LostReason, Observer, QueueEntry, Resume, ResumeToken, Snapshot, Term, TestClock, WaitingLock,
};
#[cfg(feature = "sqlx")]
pub use zklock_runtime::{
    Database, LockDatabase, OnceCall, Replay, TestTransaction, TxParam, fence_table_sql, lock_tables_sql,
    once_table_sql, track_replay,
};
#[cfg(all(feature = "sea-orm", feature = "sqlx"))]
pub use zklock_runtime::{SeaOrmDatabase, SeaOrmTx, sea_orm_pool};

// The modules below turn the Rust examples of the README and the manual into doctests.

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../README.md")]
mod readme {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/attribute.md")]
mod attribute {}

#[cfg(doctest)]
#[doc = include_str!("../docs/errors.md")]
mod errors {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/jobs.md")]
mod jobs {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/kinds.md")]
mod kinds {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/leading.md")]
mod leading {}

#[cfg(all(doctest, feature = "metrics"))]
#[doc = include_str!("../docs/metrics.md")]
mod metrics {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/moving.md")]
mod moving {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/once.md")]
mod once {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/production.md")]
mod production {}

#[cfg(all(doctest, feature = "postgres", feature = "sea-orm"))]
#[doc = include_str!("../docs/sea-orm.md")]
mod sea_orm {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/testing.md")]
mod testing {}

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/tutorial.md")]
mod tutorial {}

#[cfg(doctest)]
#[doc = include_str!("../docs/zookeeper.md")]
mod zookeeper {}
