//! Tests of what happens to the transaction when a body overruns, fails, panics or is dropped. The
//! tests in `cases` run on each database. The tests listed in `also_with_locks_in_database!` run a
//! second time, with the locks stored in the database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[cfg(feature = "mysql")]
#[path = "cases/mariadb.rs"]
mod mariadb;
#[cfg(feature = "mysql")]
mod mysql;
mod overrun_warning;
#[cfg(feature = "_all-tests")]
#[path = "cases/pgbouncer.rs"]
mod pgbouncer;
#[cfg(feature = "_all-tests")]
#[path = "cases/postgres.rs"]
mod postgres;
#[path = "cases/sqlite.rs"]
mod sqlite;
#[cfg(feature = "mysql")]
mod statement_limit;
