//! Tests of `retry`, and of the errors that `is_retryable` accepts. The tests in `cases` run on each database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used)]

mod drivers;
#[path = "cases/mariadb.rs"]
mod mariadb;
mod mysql;
#[path = "cases/postgres.rs"]
mod postgres;
#[path = "cases/sqlite.rs"]
mod sqlite;
