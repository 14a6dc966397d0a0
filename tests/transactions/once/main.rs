//! Tests of `once`: a call takes effect once for each key, and a repeat gets the stored result.
//!
//! The tests in `cases` run on each of three databases. Unless a test says otherwise, its services
//! share no lock, so only the database prevents duplicates.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod equal_results;
mod fields;
mod instances;
mod keep;
#[path = "cases/mariadb.rs"]
mod mariadb;
mod mysql;
#[path = "cases/postgres.rs"]
mod postgres;
mod results;
#[path = "cases/sqlite.rs"]
mod sqlite;
