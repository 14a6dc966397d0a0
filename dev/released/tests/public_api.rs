//! Runs released tests of the public API and of `examples/*.rs` against today's code. They share
//! one binary to save build time.

#[path = "../../../target/released/8911db0/tests/support/mod.rs"]
mod support;

// The other `accepted` tests replace `zklock::__private` with a mock.
#[deny(warnings)]
#[path = "../../../target/released/8911db0/tests/accepted/shapes.rs"]
mod accepted_shapes;
#[path = "../../../target/released/8911db0/tests/accepted/sqlite.rs"]
mod accepted_sqlite;
#[path = "../../../target/released/8911db0/tests/accepted/arguments.rs"]
mod arguments;
#[path = "../../../target/released/8911db0/tests/calls/attribute.rs"]
mod attribute;
#[path = "../../../target/released/8911db0/tests/calls/sqlite.rs"]
mod calls;
#[path = "../../../target/released/8911db0/tests/testing/clock.rs"]
mod clock;
#[path = "../../../target/released/8911db0/tests/once/idempotency_key.rs"]
mod idempotency_key;
#[path = "../../../target/released/8911db0/tests/calls/log.rs"]
mod log;
#[path = "../../../target/released/8911db0/tests/once/results.rs"]
mod results;
#[path = "../../../target/released/8911db0/tests/once/scheduled_job.rs"]
mod scheduled_job;
mod sqlite;
#[path = "../../../target/released/8911db0/tests/calls/stale_snapshots.rs"]
mod stale_snapshots;
#[path = "../../../target/released/8911db0/tests/testing/mariadb.rs"]
mod test_transaction_on_mariadb;
#[path = "../../../target/released/8911db0/tests/testing/postgres.rs"]
mod test_transaction_on_postgres;
#[path = "../../../target/released/8911db0/tests/testing/sqlite.rs"]
mod test_transaction_on_sqlite;
