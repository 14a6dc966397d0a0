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
//! async fn pay(id: i64, cents: u32, #[tx] tx: &mut PgConnection) -> Result<(), AppError> {
//!     sqlx::query("UPDATE orders SET paid = paid + $1 WHERE id = $2 RETURNING id")
//!         .bind(i64::from(cents))
//!         .bind(id)
//!         .fetch_one(&mut *tx) // fails if the order does not exist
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
//! - The [`manual`] starts with a [tutorial](manual::start::tutorial), [the forms of lock](manual::start::locks),
//!   [a shop](manual::start::shop) and a page on [production](manual::operating::checklist). It also has the
//!   [reference of the attribute](manual::reference::attribute) and the
//!   [promises](manual::concepts::promises), which this documentation calls G1 to G15.
//! - [`Locks`] is the connection to the lock store. [`Locks::memory`] needs no server, and behaves in
//!   the same way within one process.
//! - [`once`](manual::guides::once) adds an idempotency key. The body commits at most once per key,
//!   and a repeated call returns the stored result.
//! - [`#[transactional]`](transactional) runs a function in a transaction, without a lock of its own.
//! - [Two rules](manual::guides::nested_locks) apply to a lock inside a transaction. The lock lasts until that
//!   transaction ends, and it needs READ COMMITTED.
//! - [`Lock::transaction`](manual::guides::transactions) runs a closure under a lock and inside a
//!   transaction, without the attribute.
//! - [`once_per` and `cron`](manual::guides::jobs) run a job on one instance in each period, and
//!   [`Locks::schedule`] calls it.
//! - [`blocking`](manual::guides::integrations) locks a plain `fn`, without an async runtime.
//! - [`Locks::lead`] elects one instance to run some work, and another instance if the first fails.
//! - [`Locks::read`], [`Locks::write`] and [`Locks::semaphore`] are locks with several holders.
//! - [`Guard`] represents a held lock, for code that does not use the attribute.
//! - [`Error`] says why a call failed. Some writes may have been committed after
//!   [`Error::CommitUnknown`], [`Error::TransactionEnded`] and any error with `rolled_back: false`.
//! - [`FencingToken`] protects [writes outside the transaction](manual::guides::other_locks).
//! - [`Locks::health`], [`Observer`] and a `tracing` span per call serve
//!   [monitoring](manual::operating::monitoring).
//!
//! # Cargo features
//!
//! | feature | enables | items that need it |
//! |---|---|---|
//! | `zookeeper` (default) | locks on ZooKeeper | `Acl`, and the builder's `auth` and `acl` |
//! | `zookeeper-tls` | TLS and client certificates for ZooKeeper | |
//! | `zookeeper-sasl` | SASL DIGEST-MD5 logins to ZooKeeper | |
//! | `postgres` | locks and transactions on PostgreSQL | `begin_function_sql`, `until_commit_function_sql` |
//! | `mysql` | locks and transactions on MySQL and MariaDB | |
//! | `sqlite` | locks and transactions on SQLite | |
//! | `sqlx-tls` | TLS for PostgreSQL and MySQL, with rustls | |
//! | `redis` | locks in Redis and Valkey | |
//! | `sea-orm` | SeaORM 2 in transactions, together with a database feature | `SeaOrmTx`, `sea_orm_pool`, `Error::from_db_err` |
//! | `sqlx-0_8`, `diesel-2`, `diesel-async-0_9`, `diesel-async-0_10`, `tokio-postgres-0_7`, `deadpool-postgres-0_15` | [`until_commit`](manual::guides::integrations) in the PostgreSQL transactions of that library | |
//! | `cron` | jobs with a `cron` pattern | `Lock::cron` |
//! | `metrics` | recording to the `metrics` crate | `MetricsObserver` |
//! | `axum` | axum's types in annotated handlers | `IdempotencyKey`, `IntoResponse` for [`Error`] |
//!
//! You can combine any of the features. `transactional`, `once` and every item that takes a pool need
//! one of the three database features. Each of those also re-exports sqlx as `zklock::sqlx`, so that
//! your code and zklock use the same version. To use sqlx's derives or macros, add
//! `sqlx = { version = "0.9", features = [..] }` to your own dependencies.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(any(doc, doctest))]
pub mod manual;

#[cfg(feature = "sqlx")]
pub use sqlx;
/// Another name for [`zk_lock`], which reads better in a service that does not use ZooKeeper.
pub use zklock_macros::zk_lock as lock;
pub use zklock_macros::{transactional, zk_lock};
/// **Feature `zookeeper`:**
#[cfg(feature = "zookeeper")]
pub use zklock_runtime::Acl;
/// **Feature `axum`:**
#[cfg(feature = "axum")]
pub use zklock_runtime::IdempotencyKey;
/// **Feature `metrics`:**
#[cfg(feature = "metrics")]
pub use zklock_runtime::MetricsObserver;
#[doc(hidden)]
pub use zklock_runtime::private as __private;
pub use zklock_runtime::{
    Admin, CallInfo, Cause, Commits, Deletes, Due, Ensemble, EntryKind, Error, Event, FencingToken,
    FromLockError, Guard, Health, HeldLock, HoldPhase, JobOutcome, JobRecord, Lock, LockEntry, LockPage,
    LockPath, LockStatus, Locks, LocksBuilder, LostReason, Observer, OncePerJob, QueueEntry, Resume,
    ResumeToken, Snapshot, Term, TestClock, WaitingLock, blocking, is_retryable, may_have_committed,
};
/// **Feature `postgres`, `mysql` or `sqlite`:**
#[cfg(feature = "sqlx")]
pub use zklock_runtime::{
    Database, LockDatabase, OnceCall, Replay, Source, SqlError, SqlTransaction, TestTransaction, TxParam,
    after_commit, fence_table_sql, lock_tables_sql, once_table_sql, track_replay,
};
/// **Feature `sea-orm`:**
#[cfg(all(feature = "sea-orm", feature = "sqlx"))]
pub use zklock_runtime::{SeaOrmDatabase, SeaOrmTx, sea_orm_pool};
/// **Feature `postgres`:**
#[cfg(feature = "postgres")]
pub use zklock_runtime::{begin_function_sql, until_commit_function_sql};

/// Only the tests use these crates. They are optional dependencies of the library, so Cargo would report them as unused.
#[cfg(feature = "_all-tests")]
mod test_dependencies {
    use deadpool_postgres as _;
    use diesel as _;
    use diesel_async as _;
    use opentelemetry as _;
    use opentelemetry_sdk as _;
    use redis as _;
    use sea_orm as _;
    use sqlx_0_8 as _;
    use tokio_postgres as _;
    use tracing_opentelemetry as _;
}

/// Turns the Rust example of the README into a doctest.
#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../README.md")]
mod readme {}
