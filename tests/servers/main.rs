//! Tests that need a special server, setting or role, such as a cluster, a restored database or a restricted login.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "_all-tests")]
mod mysql;
#[cfg(feature = "_all-tests")]
mod postgres;
#[cfg(feature = "_all-tests")]
mod redis;
#[cfg(feature = "_all-tests")]
mod roles;
#[cfg(feature = "_all-tests")]
mod sql;
mod sqlite;
#[cfg(feature = "_all-tests")]
mod zookeeper;
