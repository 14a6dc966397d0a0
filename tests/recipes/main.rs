//! Runs the code and follows the advice of the manual and of `examples/`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod alerts;
mod bodies;
#[cfg(feature = "diesel-2")]
mod diesel_migration;
mod examples;
mod moving;
mod moving_stores;
mod old_fence_rows;
mod pools;
mod production;
mod retry_loop;
mod roles;
mod shop;
mod spring;
mod sqlx_test;
mod tenant_jobs;
mod tenants;
mod workers;

// The files of `examples/recipes/moving` import the application's code from `crate::work`.
use moving::work;
