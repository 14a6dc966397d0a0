//! Tests of a `transactional` call that begins its own transaction: how it gets its lock, and what happens when
//! its body succeeds, fails or overruns.
//!
//! The tests in `cases` run on each database. The tests listed in `also_with_locks_in_database!` run a second
//! time, with the locks stored in the database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "_all-tests")]
mod fence_owners;
#[cfg(feature = "_all-tests")]
mod fences;
#[cfg(feature = "_all-tests")]
#[path = "cases/mariadb.rs"]
mod mariadb;
#[cfg(feature = "_all-tests")]
mod mysql;
mod overrun_warning;
#[cfg(feature = "_all-tests")]
#[path = "cases/pgbouncer.rs"]
mod pgbouncer;
#[cfg(feature = "_all-tests")]
#[path = "cases/postgres.rs"]
mod postgres;
mod shared_holders;
#[path = "cases/sqlite.rs"]
mod sqlite;
#[cfg(feature = "_all-tests")]
mod start_time;
#[cfg(feature = "_all-tests")]
mod statement_limit;
#[cfg(feature = "_all-tests")]
mod usage;
