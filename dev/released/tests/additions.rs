//! Runs the released tests of the API that the last release added, which is `max_calls`,
//! `Error::Overloaded` and `Guard::period_start`. The example `production_service` is only compiled.
//!
//! The tests of the command cover `zklock jobs` and the address option `acl`.

#[path = "../../../target/released/851b765/tests/service/testing/once_per.rs"]
mod job_times;
#[path = "../../../target/released/851b765/tests/service/max_calls/mod.rs"]
mod max_calls;
#[path = "../../../target/released/851b765/examples/production_service.rs"]
#[allow(dead_code, reason = "the example is only compiled")]
mod production_service;
#[path = "../../../target/released/851b765/tests/service/support.rs"]
#[allow(dead_code, reason = "`max_calls` uses only a part of these helpers")]
mod support;
