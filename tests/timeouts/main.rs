//! Tests of what happens to the transaction when a body overruns, fails, panics or is dropped. The
//! tests in `cases` run on each database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "../support/mod.rs"]
mod support;

mod mariadb;
mod mysql;
mod pgbouncer;
mod postgres;
mod sqlite;

#[test]
fn the_same_holds_with_locks_in_the_database() {
    // These tests do not apply to a transaction lock, which has no separate grant before BEGIN and
    // no release after COMMIT.
    let except = ["not_run_before_begin_is_answered", "not_released_before_the_commit_is_acknowledged"];
    support::again_with_locks_in_database(&["mariadb::", "pgbouncer::", "postgres::", "sqlite::"], &except);
}
