//! Fault injection tests: cancelled callers, unresponsive servers, and connections that are cut at
//! the worst moment.
//!
//! Each test covers one situation and is named after the promise that it checks. The tests use the
//! public API and real servers. Those in `cases` run on each database. The tests listed in
//! `also_with_locks_in_database!` run a second time, with the locks stored in the database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod deadlock;
mod edge;
mod load;
#[path = "cases/mariadb.rs"]
mod mariadb;
mod mysql;
mod outcomes;
#[path = "cases/pgbouncer.rs"]
mod pgbouncer;
#[path = "cases/postgres.rs"]
mod postgres;
mod refusals;
mod schemas;
mod server;
mod store;
mod unread_replies;

/// How long zklock's lookup of a lost COMMIT may take. A call that ends sooner cannot have reported
/// an unknown outcome only because the machine was slow.
const LOOKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
