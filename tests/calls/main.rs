//! Tests what calls report: the stored result for a repeated `once` call, the true outcome of a
//! release, and the true cause in the logs. Also tests the fencing of long lists of paths.

#![allow(clippy::duplicate_mod, reason = "the same cases run on each database")]

mod attribute;
mod caveats;
mod log;
mod mariadb;
mod postgres;
mod release;
mod restart;
mod sqlite;
mod stale_snapshots;
#[path = "../support/mod.rs"]
mod support;
