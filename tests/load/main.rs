//! Tests of many callers or processes that compete without a fault, and of the requests that a call costs.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../common/store.rs"]
#[macro_use]
mod store;

#[path = "../common/counting.rs"]
mod counters;
mod holding_back;
#[path = "../common/hosted.rs"]
mod hosted;
#[path = "../common/long_lists.rs"]
mod long_lists;
mod overload;
mod plain_locks;
#[path = "../common/process.rs"]
mod process;
mod processes;
mod requests;
mod roles;
mod route_changes;
#[path = "../common/lock_server.rs"]
mod server;
mod transaction_locks;

/// `processes::crowd` and `transaction_locks` repeat their own tests.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("requests::mariadb::early_connection::", &[]).await?)
}
