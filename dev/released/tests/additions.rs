//! Runs released tests of the API that 8911db0 added: closures, `after_commit`, axum's types and
//! `until_commit`. Tests that the release runs on every database run here on one, to save build time.
//!
//! The tests of 345a5cc cover expressions in `keep`, optional keys, `is_retryable`, the stored results
//! of `until_commit`, and the recipes for Spring users.

#![allow(dead_code, reason = "the selected tests use only a part of their helpers")]

// The released crate `zklock-fixtures` depends on the released zklock, and these tests must use today's.
// This crate therefore supplies the two fixtures that they import, `empty` and `Outcome`.
extern crate self as zklock_fixtures;

#[path = "../../../target/released/8911db0/tests/until_commit/attribute.rs"]
mod attribute;
#[path = "../../../target/released/345a5cc/tests/service/axum_types.rs"]
mod axum_types;
#[path = "../../../target/released/8911db0/tests/routes/sqlite.rs"]
mod closures;
#[path = "../../../target/released/8911db0/tests/until_commit/concurrent.rs"]
mod concurrent;
#[path = "../../../target/released/345a5cc/zklock-fixtures/src/empty.rs"]
mod empty;
#[path = "../../../target/released/345a5cc/tests/transactions/nested/inner_commits.rs"]
mod inner_commits;
#[path = "../../../target/released/8911db0/tests/until_commit/joined.rs"]
mod joined;
#[path = "../../../target/released/345a5cc/tests/once/keep.rs"]
mod keep;
#[path = "../../../target/released/8911db0/tests/until_commit/libraries.rs"]
mod libraries;
#[path = "../../../target/released/8911db0/tests/until_commit/own_type.rs"]
mod own_type;
#[path = "../../../target/released/345a5cc/tests/until_commit/results.rs"]
mod results;
#[path = "../../../target/released/345a5cc/tests/until_commit/retrying.rs"]
mod retrying;
#[path = "../../../target/released/345a5cc/tests/service/spring/mod.rs"]
mod spring;
#[path = "../../../target/released/8911db0/tests/handlers/sqlite.rs"]
mod sqlite;
#[path = "../../../target/released/8911db0/tests/support/mod.rs"]
mod support;
#[path = "../../../target/released/8911db0/tests/until_commit/world.rs"]
mod world;

use support::Outcome;

/// The deadline that the tests of `after_commit` import from the root of their crate.
const PATIENCE: std::time::Duration = std::time::Duration::from_mins(1);
