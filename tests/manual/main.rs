//! Tests of the manual's page on production, and of its advice for bodies.

mod bodies;
mod production;
