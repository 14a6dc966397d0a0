//! Tests of the tools that users test their own services with: `TestClock` and `TestTransaction`.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod at_least;
mod clock;
mod guards;
mod job_paths;
#[path = "mariadb.rs"]
mod mariadb;
mod once_per;
#[path = "postgres.rs"]
mod postgres;
#[path = "sqlite.rs"]
mod sqlite;
mod unreceived_grant;
