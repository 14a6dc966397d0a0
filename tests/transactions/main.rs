//! Tests of transactional calls: how a call gets its lock and its transaction, nested calls, retries,
//! and work after the commit. The tests in `cases` run on each database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used)]

mod commit_proof;
#[path = "cases/mariadb.rs"]
mod mariadb;
mod mysql;
mod nested;
#[path = "cases/postgres.rs"]
mod postgres;
mod restart;
mod retry_loop;
mod route_changes;
#[path = "cases/sqlite.rs"]
mod sqlite;
mod start_time;
mod surviving_writes;
