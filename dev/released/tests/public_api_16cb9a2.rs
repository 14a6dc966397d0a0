//! The counterpart of `public_api.rs` for the tests of 16cb9a2.

#[path = "../../../target/released/16cb9a2/tests/support/mod.rs"]
mod support;

// The other `accepted` tests replace `zklock::__private` with a mock.
#[deny(warnings)]
#[path = "../../../target/released/16cb9a2/tests/accepted/shapes.rs"]
mod accepted_shapes;
#[path = "../../../target/released/16cb9a2/tests/accepted_sqlite.rs"]
mod accepted_sqlite;
#[path = "../../../target/released/16cb9a2/tests/annotated.rs"]
mod annotated;
#[path = "../../../target/released/16cb9a2/tests/calls/sqlite.rs"]
mod calls;
#[path = "../../../target/released/16cb9a2/tests/testing/clock.rs"]
mod clock;
#[path = "../../../target/released/16cb9a2/tests/once/idempotency_key.rs"]
mod idempotency_key;
#[path = "../../../target/released/16cb9a2/tests/calls/log.rs"]
mod log;
#[path = "../../../target/released/16cb9a2/tests/once/scheduled_job.rs"]
mod scheduled_job;
mod sqlite;
#[path = "../../../target/released/16cb9a2/tests/testing/mariadb.rs"]
mod test_transaction_on_mariadb;
#[path = "../../../target/released/16cb9a2/tests/testing/postgres.rs"]
mod test_transaction_on_postgres;
#[path = "../../../target/released/16cb9a2/tests/testing/sqlite.rs"]
mod test_transaction_on_sqlite;
