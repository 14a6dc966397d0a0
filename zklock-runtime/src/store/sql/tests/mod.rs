//! The tests that each database runs on its own server.

pub(in crate::store) mod position;
