//! Tests of statements that are interrupted, disconnected or rolled back by the database. The tests in
//! `cases` run on each database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod autocommit;
mod deadlock_outcomes;
#[path = "cases/mariadb.rs"]
mod mariadb;
#[path = "cases/postgres.rs"]
mod postgres;
mod reconnecting;
mod restart;
mod shortcut;
#[path = "cases/sqlite.rs"]
mod sqlite;
mod stalls;
mod surviving_writes;

use zklock_testkit::MySql;

/// Repeats the MariaDB tests on MySQL, except those that need a server of their own. The tests of
/// `inner_deadlocks` rely on MariaDB, which still shows a deadlock after a statement that uses no table.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    let skipped = ["inner_deadlocks", "error_1020", "error_1205", "dead_connections::", "ignored_deadlock::"];
    MySql::repeat("mariadb::", &skipped).await?;
    MySql::repeat("autocommit::", &[]).await?;
    MySql::repeat("shortcut::", &[]).await?;

    // A non-transactional table affects the whole server, so these tests run alone too.
    for test in [
        "g12_a_deadlock_that",
        "g12_a_deadlock_with",
        "g12_a_lock_timeout",
        "g12_no_write",
        "g14_an_outage",
        "g14_a_demotion",
    ] {
        MySql::repeat(&format!("surviving_writes::{test}"), &[]).await?;
    }

    // These tests come last, because they leave such a table behind.
    Ok(MySql::repeat("deadlock_outcomes::", &[]).await?)
}
