//! Tests of what is particular to one server, and of servers as operators and providers run them: with changed
//! settings, restricted roles, restores and clusters.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "_all-tests")]
mod mysql;
#[cfg(feature = "_all-tests")]
mod postgres;
#[path = "../common/process.rs"]
#[cfg(feature = "_all-tests")]
mod process;
#[cfg(feature = "_all-tests")]
mod redis;
#[cfg(feature = "_all-tests")]
mod roles;
#[cfg(feature = "_all-tests")]
mod sql;
mod sqlite;
#[cfg(feature = "_all-tests")]
mod zookeeper;
