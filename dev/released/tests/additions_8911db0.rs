//! Runs released tests of the API that 8911db0 added: closures, `after_commit`, axum's types and
//! `until_commit`. Tests that the release runs on every database run here on one, to save build time.

#![allow(dead_code, reason = "the selected tests use only a part of their helpers")]

#[path = "../../../target/released/8911db0/tests/until_commit/attribute.rs"]
mod attribute;
#[path = "../../../target/released/8911db0/tests/routes/sqlite.rs"]
mod closures;
#[path = "../../../target/released/8911db0/tests/until_commit/concurrent.rs"]
mod concurrent;
#[path = "../../../target/released/8911db0/tests/until_commit/joined.rs"]
mod joined;
#[path = "../../../target/released/8911db0/tests/until_commit/libraries.rs"]
mod libraries;
#[path = "../../../target/released/8911db0/tests/until_commit/own_type.rs"]
mod own_type;
#[path = "../../../target/released/8911db0/tests/handlers/sqlite.rs"]
mod sqlite;
#[path = "../../../target/released/8911db0/tests/support/mod.rs"]
mod support;
#[path = "../../../target/released/8911db0/tests/until_commit/world.rs"]
mod world;

/// The deadline that the tests of `after_commit` import from the root of their crate.
const PATIENCE: std::time::Duration = std::time::Duration::from_mins(1);
