//! The SQL and error codes of each database. The logic in the parent module is the same for all of
//! them.
//!
//! These files exist in every dialect. `mod.rs` implements `Driver`, `abort.rs` ends a transaction or
//! looks up its outcome from a second connection (G6, G12), `fence.rs` maintains the fence table
//! (G2), `once.rs` stores idempotency keys (G14), and `row_wait.rs` limits the wait for a locked
//! fence row. PostgreSQL and MySQL also have `transaction_lock.rs`, and `replicas.rs` for the proof that a
//! commit has been replicated.

#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod unread_error;

#[cfg(feature = "postgres")]
pub(super) use self::postgres::DEFINITION as BEGIN_FUNCTION;
