//! Tests of calls whose futures are dropped before they have finished.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "_all-tests")]
mod idle_runtimes;
mod lists_of_plain_locks;
#[cfg(feature = "_all-tests")]
#[path = "cases/mariadb.rs"]
mod mariadb;
mod plain_locks;
#[cfg(feature = "_all-tests")]
#[path = "cases/postgres.rs"]
mod postgres;
#[cfg(feature = "_all-tests")]
mod running_statements;

#[cfg(feature = "_all-tests")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("mariadb::", &[]).await?)
}
