//! Bad days, one test a situation: callers that go away at any moment, servers that fall silent, links that are cut
//! when it hurts. Each is named after the promise that it holds, works through annotated functions and guards, and
//! has real servers behind it.
//!
//! What is the same on each database stands in `cases`. `again` runs the tests once more, with the locks in the database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "../support/mod.rs"]
mod support;

mod again;
mod answers;
mod deadlock;
mod edge;
mod load;
mod mariadb;
mod mysql;
mod pgbouncer;
mod postgres;
mod refusals;
mod schemas;
mod server;
mod store;
