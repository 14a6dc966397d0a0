//! Tests of the manual's pages on production and on tenants, and of its advice for bodies.

mod bodies;
mod production;
mod tenants;
