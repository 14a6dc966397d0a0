//! Tests of many callers or processes that compete without a fault, and of the requests that a call costs.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod holding_back;
mod overload;
mod plain_locks;
mod processes;
mod requests;
mod roles;
mod route_changes;
mod transaction_locks;

/// `processes::crowd` and `transaction_locks` repeat their own tests.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("requests::mariadb::early_connection::", &[]).await?)
}
