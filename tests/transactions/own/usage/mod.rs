//! Tests of the ways to make a call: closures, pools, long lists, `after_commit` and transactions without a lock,
//! and of the route that each takes.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "mariadb.rs"]
mod mariadb;
#[path = "postgres.rs"]
mod postgres;
#[path = "sqlite.rs"]
mod sqlite;
