//! Tests of `once`: a call takes effect once for each key, and a repeat gets the stored result.
//!
//! The tests in `cases` run on each of three databases. Unless a test says otherwise, its services
//! share no lock, so only the database prevents duplicates.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "../support/mod.rs"]
mod support;

#[allow(dead_code, reason = "made for other processes too")]
#[path = "../processes/child.rs"]
mod child;

mod idempotency_key;
mod keep;
mod mariadb;
mod mysql;
mod postgres;
mod results;
mod roles;
mod scheduled_job;
mod sqlite;
