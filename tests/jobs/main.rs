//! Tests of scheduled jobs and of leaders.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod at_least;
mod inner_waits;
mod leaders;
mod once_per;
#[cfg(feature = "_all-tests")]
mod open_transactions;
mod schedule;
#[cfg(feature = "_all-tests")]
mod transactional;

#[cfg(feature = "_all-tests")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("mariadb::", &[]).await?)
}
