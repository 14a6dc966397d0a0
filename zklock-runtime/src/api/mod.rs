//! The public entry points, apart from the attribute.
//!
//! Each module adds methods to `Locks`, `Lock` or `Guard` and delegates the work to the layers
//! below:
//!
//! - `builder` configures a `Locks` and connects it to the store that a URL names. All stores offer
//!   the same interface (G15).
//! - `lock` acquires mutexes, read-write locks and semaphores without the attribute.
//! - `blocking` does the same for synchronous code.
//! - `job` runs a closure once per period, and `schedule` calls a job whenever it is due.
//! - `leader` builds leader election on a fair mutex without a timeout (G1, G9).
//! - `transaction` runs a closure in a transaction, with or without a lock (G2, G4).
//! - `once` runs a transaction at most once per idempotency key (G14).
//! - `until_commit` gives a lock to a transaction that the caller commits (G4).
//! - `idempotency_key` reads the key for `once` from a request's header.
//! - `after_commit` registers work that runs after a transaction has committed.
//! - `release` releases or downgrades a guard, and waits for the store.
//! - `resume` passes a lock with a TTL from one process to another.
//! - `fences` lets operators clean up and adopt fence rows (G2).
//! - `admin` lets operators list and break the locks of all processes.
//! - `outcome` has the traits that the return type of an annotated function implements.

pub(crate) mod admin;
#[cfg(feature = "sqlx")]
pub(crate) mod after_commit;
pub mod blocking;
pub(crate) mod builder;
#[cfg(feature = "sqlx")]
pub(crate) mod fences;
#[cfg(feature = "axum")]
pub(crate) mod idempotency_key;
pub(crate) mod job;
pub(crate) mod leader;
pub(crate) mod lock;
#[cfg(feature = "sqlx")]
pub(crate) mod lock_database;
#[cfg(feature = "sqlx")]
pub(crate) mod once;
pub(crate) mod outcome;
mod release;
pub(crate) mod resume;
mod schedule;
#[cfg(feature = "sqlx")]
mod transaction;
#[cfg(feature = "sqlx")]
pub(crate) mod until_commit;
