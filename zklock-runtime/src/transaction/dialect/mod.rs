//! The SQL and error codes of each database. The logic in the parent module is the same for all of
//! them.
//!
//! Every dialect has the same files. `mod.rs` implements `Driver`, `abort.rs` ends a transaction or
//! looks up its outcome from a second connection (G6, G12), `fence.rs` maintains the fence table
//! (G2), and `once.rs` stores idempotency keys (G14). PostgreSQL and MySQL also have `own_lock.rs`
//! for transaction locks.

#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;

#[cfg(feature = "postgres")]
pub(super) use self::postgres::DEFINITION as BEGIN_FUNCTION;
