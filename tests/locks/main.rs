//! Tests of locks without a transaction. Most run on every store, which ensures that code tested with
//! `Locks::memory()` behaves the same on a real server.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "_all-tests")]
mod default_timeout;
mod extending;
mod fairness;
mod granting;
mod inspection;
mod kinds;
mod lists;
mod order;
mod overrun;
mod paths;
mod release;
mod tokens;

#[cfg(feature = "_all-tests")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("mariadb::", &[]).await?)
}
