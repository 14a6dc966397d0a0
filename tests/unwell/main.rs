//! Tests on databases that are neither healthy nor dead. The tests in `cases` run on each database.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

#[path = "cases/mariadb.rs"]
mod mariadb;
#[path = "cases/postgres.rs"]
mod postgres;
#[path = "cases/sqlite.rs"]
mod sqlite;

/// Repeats the MariaDB tests on MySQL, except those that need a server of their own. The tests of
/// `inner_deadlocks` rely on MariaDB, which still shows a deadlock after a statement that uses no table.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    // MySQL cannot replace an ended transaction in the message that finds it, so a dropped recovery fails only the
    // caller's next statement.
    let skipped = [
        "a_dropped_recovery",
        "_replica",
        "a_backup",
        "empty_string",
        "galera",
        "inner_deadlocks",
        "error_1020",
        "error_1205",
    ];
    Ok(zklock_testkit::MySql::repeat("mariadb::", &skipped).await?)
}
