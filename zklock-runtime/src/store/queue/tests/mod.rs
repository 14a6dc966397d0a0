//! Tests of the engine, and the tests that each store runs on its own server.

pub(in crate::store) mod batch;
mod lease;
pub(in crate::store) mod revival;
