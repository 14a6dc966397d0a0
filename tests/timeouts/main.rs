//! What becomes of the transaction when a body runs into its limit, fails, panics or is dropped: one list of cases, in
//! `cases`, over three databases.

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
    // A lock that its transaction takes has no grant before BEGIN, and no release after COMMIT.
    let except = ["not_run_before_begin_is_answered", "not_released_before_the_commit_is_acknowledged"];
    support::again_with_locks_in_database(&["mariadb::", "pgbouncer::", "postgres::", "sqlite::"], &except);
}
