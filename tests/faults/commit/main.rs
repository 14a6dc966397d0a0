//! Tests of faults around COMMIT. A call must report only what is true of the database (G12).

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "cases/mariadb.rs"]
mod mariadb;
mod outcomes;
#[path = "cases/postgres.rs"]
mod postgres;
mod proof;

/// How long zklock's lookup of a lost COMMIT may take. A call that ends sooner cannot have reported
/// an unknown outcome only because the machine was slow.
const LOOKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Repeats the MariaDB tests on MySQL, except those that need a server of their own, and those of `retry`.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    let skipped = ["outcomes::", "unproven_commits::", "g12_a_database_that_dies", "retries::"];
    Ok(zklock_testkit::MySql::repeat("mariadb::", &skipped).await?)
}
