//! Tests of what a service needs around its calls: truthful errors, forgiving addresses, health,
//! metrics, spans, leadership, a graceful shutdown, and the tools for its own tests.
#![allow(missing_docs, clippy::unwrap_used)]

mod addresses;
mod alerts;
mod axum_types;
mod errors;
mod health;
mod hot_account;
mod job_loops;
mod jobs;
mod leading;
mod max_calls;
mod observing;
mod production_service;
mod retrying;
mod runtimes;
mod shutdown;
mod spans;
mod spring;
mod support;
mod testing;
#[cfg(feature = "_all-tests")]
mod traces;
mod workers;
