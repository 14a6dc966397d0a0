//! Runs the released tests of the newest API, which is `max_calls`, `Error::Overloaded` and
//! `Guard::period_start`. 851b765 added that API, and later releases have only added to its tests. The
//! example `production_service` is only compiled.
//!
//! The tests of the command cover `zklock jobs` and the address option `acl`.

#[path = "../../../target/released/ce526ce/tests/service/testing/once_per.rs"]
mod job_times;
#[path = "../../../target/released/ce526ce/tests/service/max_calls/mod.rs"]
mod max_calls;
#[path = "../../../target/released/ce526ce/examples/production_service.rs"]
#[allow(dead_code, reason = "the example is only compiled")]
mod production_service;
#[path = "../../../target/released/ce526ce/tests/service/support.rs"]
#[allow(dead_code, reason = "`max_calls` uses only a part of these helpers")]
mod support;
