//! Tests of the manual's pages on production and on tenants, and of its advice for bodies, grants and tests.

mod bodies;
mod production;
mod sqlx_test;
mod tenants;
