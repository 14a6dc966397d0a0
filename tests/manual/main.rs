//! Tests of the manual's examples, of its pages on production and on tenants, and of its advice for bodies, grants
//! and tests.

mod bodies;
mod examples;
mod production;
mod sqlx_test;
mod tenants;
