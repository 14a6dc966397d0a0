//! Runs the released tests of the API that 345a5cc, f9b4b86 and 10cb625 added. They share one binary to
//! save build time.
//!
//! The tests of 345a5cc cover expressions in `keep`, optional keys, `is_retryable`, the stored results of
//! `until_commit`, and the recipes for Spring users. Those of f9b4b86 cover `at_least` and the rewritten
//! example of an idempotency key. Those of 10cb625 cover `retry`, on SQLite and MariaDB, and the shapes of
//! `blocking` functions. The examples `first` and `plain_threads` are only compiled.

#![allow(dead_code, reason = "the selected tests use only a part of their helpers")]

#[path = "../../../target/released/345a5cc/tests/service/axum_types.rs"]
mod axum_types;
#[path = "../../../target/released/345a5cc/tests/transactions/nested/inner_commits.rs"]
mod inner_commits;
#[path = "../../../target/released/345a5cc/tests/once/keep.rs"]
mod keep;
#[path = "../../../target/released/345a5cc/tests/until_commit/results.rs"]
mod results;
#[path = "../../../target/released/345a5cc/tests/until_commit/retrying.rs"]
mod retrying;
#[path = "../../../target/released/345a5cc/tests/service/spring/mod.rs"]
mod spring;

#[path = "../../../target/released/f9b4b86/tests/conformance/at_least.rs"]
mod at_least;
#[path = "../../../target/released/f9b4b86/tests/attribute/at_least.rs"]
mod at_least_in_transactions;
#[path = "../../../target/released/f9b4b86/tests/service/testing/at_least.rs"]
mod at_least_times;
#[path = "../../../target/released/f9b4b86/tests/service/testing/clock.rs"]
mod clock;
#[path = "../../../target/released/f9b4b86/examples/first.rs"]
mod first;
#[path = "../../../target/released/f9b4b86/tests/once/idempotency_key.rs"]
mod idempotency_key;

#[path = "../../../target/released/10cb625/tests/attribute/blocking.rs"]
mod blocking_shapes;
#[path = "../../../target/released/10cb625/examples/plain_threads.rs"]
mod plain_threads;
#[path = "../../../target/released/10cb625/tests/transactions/cases/retry.rs"]
mod retry_on_mariadb;
#[path = "../../../target/released/10cb625/tests/attribute/retry.rs"]
mod retry_shapes;

// The tests above import these helpers.
#[path = "../../../target/released/10cb625/tests/transactions/cases/bank.rs"]
mod bank;
#[path = "../../../target/released/8911db0/tests/until_commit/libraries.rs"]
mod libraries;
mod sqlite;
#[path = "../../../target/released/8911db0/tests/until_commit/world.rs"]
mod world;

// `bank` and `retry_on_mariadb` import their database from their parent module.
use zklock::sqlx::{MySql as Database, MySqlConnection as Connection};
use zklock_fixtures::empty::mariadb as database;

const NO_WAIT: &str = "SELECT id FROM orders FOR UPDATE NOWAIT";

#[macro_use]
mod conformance;

on_zookeeper! {
    at_least:
    the_lock_stays_taken_however_the_body_ends
    waiters_get_the_lock_one_period_apart
    a_shared_lock_keeps_only_its_share
    g10_reentered_paths_get_no_period
    a_list_that_is_not_granted_gets_no_period
    closing_or_dropping_the_handle_ends_the_period
    a_shutdown_waits_for_bodies_but_not_for_periods
    breaking_the_lock_ends_the_period
    many_paths_stay_taken_together
}
